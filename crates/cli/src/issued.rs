//! The names of the clients for which this user has issued credentials.
//!
//! The cluster has no such list, so only this one lets `dyn cert revoke` notice a misspelled name.

use std::fs::{self, File};
use std::path::PathBuf;

use dynkv_client::net::PeerName;

use crate::revoked;

/// Notes the name of a client. If that fails, a later revocation only doubts its spelling.
pub(crate) fn note(holder: &PeerName) {
    if let PeerName::Client { name, .. } = holder {
        let _ =
            fs::create_dir_all(folder()).and_then(|()| File::create(path(holder.cluster(), name)));
    }
}

pub(crate) fn contains(cluster: &str, name: &str) -> bool {
    path(cluster, name).exists()
}

fn folder() -> PathBuf {
    revoked::folder().with_file_name("issued")
}

/// An empty file for each name needs no lock.
fn path(cluster: &str, name: &str) -> PathBuf {
    folder().join(format!("{name}@{cluster}"))
}
