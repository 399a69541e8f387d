//! Tests of the `dyn` command with real processes, files and signals.
#![cfg(unix)]

mod backup;
mod backup_faults;
mod bench;
mod browser_streams;
mod busy;
mod certificates;
mod clients;
mod console;
mod counters;
mod data;
mod delete_wins;
mod deployment;
mod dev;
mod disks;
mod documents;
mod export;
mod export_backup;
mod failover;
mod faults;
mod fleet;
mod founding;
mod history;
mod hosts;
mod http;
mod import;
mod import_memory;
mod import_redis;
mod import_rows;
mod load;
mod lost_disks;
mod machines;
mod membership;
mod memory;
mod monitoring;
mod namespaces;
mod no_lost_write;
mod open_files;
mod own_network;
mod partitions;
mod playground;
mod proxy;
mod refusals;
mod releases;
mod restores;
mod rollouts;
mod round_trip;
mod sick;
mod signals;
mod sizes;
mod surface;
mod survival;
mod tour;
#[cfg(feature = "otel")]
mod traces;

const DYN: &str = env!("CARGO_BIN_EXE_dyn-under-test");
