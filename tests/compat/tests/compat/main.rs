//! Placement and the bytes of disk and wire stay: see the README of this package.

mod kinds;
mod messages;
mod pins;
mod placement;
mod wire;
