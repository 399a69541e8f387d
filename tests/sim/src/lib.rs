//! Deterministic simulation of whole dynkv clusters.
//!
//! The real node and client, QUIC and TLS included, run in one thread under paused time, over an
//! in-memory network and in-memory disks. A plan determines everything: faults, requests, and the
//! fate of each datagram. The same plan gives the same run. Afterwards a checker compares all
//! requests and answers with the promises of the store.
//!
//! Plans:
//!
//! - [`plan`]: nodes, clients and faults of a run, drawn from a seed or written by hand ([`plans`])
//! - [`plan_file`]: plans as files; [`shrink`]: reduction of a failing plan
//! - [`run`]: a run from beginning to end; [`batch`]: many runs
//!
//! The simulated world:
//!
//! - [`world`]: hosts, clocks, starts and ends of nodes
//! - [`network`]: datagrams with latency, loss, duplicates and cut links
//! - [`disk`]: a store that loses unsynced data in a crash, and whose operations may fail
//! - [`gate`]: pauses of a process
//! - [`buckets`], [`workload`]: what clients do; [`history`]: their requests and answers
//!
//! Checks and reports:
//!
//! - [`checker`]: the promises; [`replicas`], [`copies`]: what the nodes hold
//! - [`data`]: expiry, maps and conditions; [`cart`]: the size of a map over a long life
//! - [`gc_rounds`]: messages of garbage collection that a member must refuse
//! - [`founding`]: clusters are founded at the same time, too late, or by mistake
//! - [`operators`]: missing volumes, partial restores, and disks that are replaced in turn
//! - [`regions`]: two regions, changes of n, and the named quorums
//! - [`keepers`], [`keeper_races`]: only a few nodes may hold a partition, and they change
//! - [`watcher`]: clients that keep a copy of a bucket by watching it
//! - [`sick`]: one member stays sick, and every operation is judged meanwhile
//! - [`verdicts`]: backups, exports and advice are compared with the disks
//! - [`planted`]: bugs that the checker must catch
//! - [`report`], [`log`], [`node_log`]: what happened
//! - [`scale`]: cost of membership in clusters of growing sizes
//! - [`members`]: a large cluster in which some members are always down

mod ballast;
pub mod batch;
pub mod buckets;
pub mod cart;
pub mod checker;
mod converge;
pub mod copies;
pub mod data;
pub mod disk;
mod draw;
mod faults;
pub mod founding;
mod garbage;
pub mod gate;
pub mod gc_rounds;
mod heal;
pub mod history;
pub mod hosts;
pub mod keeper_races;
pub mod keepers;
pub mod log;
pub mod members;
pub mod network;
pub mod node_log;
pub mod operators;
pub mod plan;
pub mod plan_file;
pub mod plans;
pub mod planted;
pub mod reads;
pub mod regions;
pub mod replicas;
pub mod report;
pub mod run;
pub mod scale;
pub mod seals;
pub mod shrink;
pub mod sick;
pub mod verdicts;
pub mod watcher;
pub mod workload;
pub mod world;
