//! The oldest release with whose nodes this one works.

use dynkv_ring::NodeId;
use thiserror::Error;

use crate::NodeInfo;

/// This release.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The last release. Earlier ones may have the same level, but skip fields that writes rely on.
pub(crate) const OLDEST_PEER: &str = "0.1.8";

/// A node has announced a release that this one does not work with.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "node {node} has dynkv {version}, but dynkv {VERSION} works only with nodes of {OLDEST_PEER} or later: upgrade {node}"
)]
pub struct TooOld {
    /// The node.
    pub node: NodeId,
    /// Its version.
    pub version: String,
}

impl NodeInfo {
    /// Checks that this release works with the node. A node whose version is unknown passes.
    ///
    /// # Errors
    /// [`TooOld`].
    pub fn check_release(&self) -> Result<(), TooOld> {
        // A client checks this for each request, so the usual version is not parsed.
        let is_other = self.version != VERSION && !self.version.is_empty();
        if is_other && numbers(&self.version).lt(numbers(OLDEST_PEER)) {
            return Err(TooOld { node: self.id, version: self.version.clone() });
        }
        Ok(())
    }
}

/// The parts of a version. A part that is no number comes from a later release, so it is highest.
fn numbers(version: &str) -> impl Iterator<Item = u32> {
    version.split('.').map(|part| part.parse().unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_releases_before_the_last_are_too_old() {
        let check = |version: &str| {
            let id = "n2".parse().unwrap();
            NodeInfo { id, address: "a:1".into(), boot: 1, disk: 1, version: version.into() }
                .check_release()
        };
        for version in [VERSION, OLDEST_PEER, "0.1.10", "1.0.0", "0.3.0-rc1", ""] {
            assert_eq!(check(version), Ok(()), "{version}");
        }
        let error = check("0.0.9").unwrap_err().to_string();
        assert!(error.starts_with("node n2 has dynkv 0.0.9") && error.ends_with("upgrade n2"));
    }
}
