//! The client with scripted nodes.

mod cluster;
mod maintenance;
mod routing;
mod support;
