//! What programs and scripts rely on stays: see `pins/README.md`.

mod cluster;
mod declared;
mod dev;
mod facts;
mod redis;
mod shell;
