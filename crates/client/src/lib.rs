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

mod calls;
mod client;
mod cluster_file;
mod credentials;
mod data;
mod error;
mod inner;
mod operators;
mod options;
pub mod text_file;
mod time;
pub mod typed;
mod view;
mod watch;
#[doc(hidden)]
pub mod whole_file;

pub use calls::trace::{Trace, TracedStep};
#[doc(hidden)]
pub use calls::turn::{Turn, TurnRequest};
pub use client::Client;
pub use cluster_file::{ClusterFile, ClusterFileError};
pub use data::context::{Context, ParseContextError};
pub use data::get::{Fetched, Get, Sibling};
pub use data::list::List;
pub use data::list_page::Page;
pub use data::map::{Map, MapContext};
pub use data::map_change::ChangeMap;
pub use data::put::{Delete, Put, Stored};
pub use data::replace::{Replace, ReplaceError, Replaced};
pub use data::update::{Next, Update};
pub use dynkv_proto::Quorum;
pub use error::{ConnectError, Error, SeedFailure};
pub use operators::admin::{Apply, CreateCluster, DrainHints, Hints, Metrics, Propose, Status};
pub use operators::backup::{BucketNames, Freeze, ListBuckets, Snapshots};
pub use operators::load::{LoadSampler, NodeLoad, metric_samples};
pub use operators::maintenance::{
    Diff, InspectKey, NodeHealth, Repair, RepairStatus, StopRepair, StopVerify, Trees, Verify,
    VerifyStatus,
};
pub use operators::transfers::{LimitTransfers, NodeProgress, SetBackgroundShare, Transfers};
pub use options::Options;
pub use view::ClusterView;
pub use watch::{Cursor, ParseCursorError, Watch, WatchEvent};

pub use dynkv_net as net;
pub use dynkv_proto as proto;
pub use dynkv_ring as ring;
pub use dynkv_vclock as vclock;
