#![doc = include_str!("../README.md")]
//!
//! # Where to start
//!
//! - **Connect**: [`ClusterFile`], [`Client`], [`Options`].
//! - **Read and write**: [`Client::get`], [`Client::put`], [`Client::delete`], [`Client::list`].
//!   Each returns a builder; await it to send the request.
//! - **Change without merge code**: [`Client::update`], [`Client::change`], [`Fetched::map`].
//! - **Choose the replicas**: [`Client::with_quorum`], [`Client::in_region`].
//! - **Follow changes**: [`Client::watch`].
//! - **Pass on what was read**: [`Context`].
//! - **Read what people type**: [`typed`] has times, lifetimes and tags.
//! - **Handle failures**: [`Error`], and [`Trace`] to see why a request takes long.
//! - **Operate a cluster**: [`ClusterView`], and the other methods of [`Client`], from
//!   [`Client::status`] on. The `dyn` command line uses them.
//!
//! Types of other dynkv crates appear in this API. They are re-exported as [`net`], [`proto`],
//! [`ring`] and [`vclock`].

mod admin;
mod attempts;
mod backup;
mod bucket_load;
mod busy_maps;
mod call;
mod client;
mod clock;
mod cluster_file;
mod compat;
mod context;
mod credentials;
mod error;
mod fetch;
mod get;
mod health;
mod holdings;
mod hosts;
mod inner;
mod key;
mod late;
mod list;
mod list_many;
mod list_page;
mod load;
mod maintenance;
mod map;
mod map_change;
mod open_attempts;
mod options;
mod pool;
mod put;
mod reaction;
mod redirects;
mod redundancy;
mod refresh;
mod replace;
mod request;
mod scope;
mod sizes;
pub mod text_file;
mod time;
mod trace;
mod transfers;
pub mod typed;
mod update;
mod view;
mod watch;

pub use admin::{Apply, CreateCluster, DrainHints, Hints, Metrics, Propose, Status};
pub use backup::{BucketNames, CreateSnapshot, Freeze, ListBuckets, Snapshots};
pub use client::Client;
pub use cluster_file::{ClusterFile, ClusterFileError};
#[doc(hidden)]
pub use compat::*;
pub use context::{Context, ParseContextError};
pub use dynkv_proto::Quorum;
pub use error::{ConnectError, Error, SeedFailure};
pub use get::{Fetched, Get, Sibling};
pub use list::List;
pub use list_page::Page;
pub use load::{LoadSampler, NodeLoad, metric_samples};
pub use maintenance::{
    Diff, InspectKey, NodeHealth, Repair, RepairStatus, StopRepair, StopVerify, Trees, Verify,
    VerifyStatus,
};
pub use map::{Map, MapContext};
pub use map_change::ChangeMap;
pub use options::Options;
pub use put::{Delete, Put, Stored};
pub use replace::{Replace, ReplaceError, Replaced};
pub use trace::{Trace, TracedStep};
pub use transfers::{LimitTransfers, NodeProgress, SetBackgroundShare, Transfers};
pub use update::{Next, Update};
pub use view::ClusterView;
pub use watch::{Cursor, ParseCursorError, Watch, WatchEvent};

pub use dynkv_net as net;
pub use dynkv_proto as proto;
pub use dynkv_ring as ring;
pub use dynkv_vclock as vclock;
