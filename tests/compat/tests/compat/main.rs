//! Compatibility with earlier releases: see the README of this package.

mod messages;
mod old_names;
mod old_programs;
mod pins;
mod placement;
mod wire;
