//! Clusters in one process, used through the client library or through direct connections to nodes.

mod anti_entropy;
mod credentials;
mod data;
mod emptying;
mod failures;
mod founding;
mod garbage_collection;
mod gateway_writes;
mod grpc;
mod hints;
mod http;
mod http_access;
mod identity;
mod layout;
mod listing;
mod newer;
mod operators;
mod plans;
mod refusals;
mod routing;
mod security;
mod siblings;
mod support;
mod time_limits;
mod trace;
mod upgrade;
