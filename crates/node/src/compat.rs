//! The names of release 0.1.0, as deprecated wrappers.

use dynkv_proto::{Create, Failure, FailureCode, FirstMember, NodeInfo};
use dynkv_ring::{Founding, Member};

use crate::{
    node::Node,
    notify::ChangeListener,
    storage::{DiskProblem, FjallStorage, MemoryStorage, Storage, StorageError},
};

#[doc(hidden)]
#[deprecated(note = "use `ChangeListener`")]
pub type Listener = ChangeListener;

impl Node {
    /// The node chooses the id of the founding.
    #[doc(hidden)]
    #[deprecated(note = "use `create_cluster`")]
    pub async fn found(&self, founding: Founding, nodes: Vec<NodeInfo>) -> Result<(), Failure> {
        let invalid = |message: String| Failure::not_done(FailureCode::Invalid, message);
        let Founding { id: _, cluster, partitions, replicas, members } = founding;
        if cluster != self.server.core.cluster.name {
            return Err(invalid(format!(
                "the certificate is not of cluster '{cluster}': correct the name"
            )));
        }
        let locate = |member: Member| match nodes
            .iter()
            .chain([self.info()])
            .find(|it| it.id == member.id)
        {
            Some(node) => Ok(FirstMember { member, address: node.address.clone() }),
            None => Err(invalid(format!("{} has no address: add it to `nodes`", member.id))),
        };
        let members: Vec<_> = members.into_iter().map(locate).collect::<Result<_, _>>()?;
        let request = Create { partitions, replicas, members, seeds: Vec::new() };
        self.create_cluster(request).await.map(drop)
    }
}

// Not in the trait: a store's own `failed` would compile, but the node would never call it.
macro_rules! failed {
    ($($store:ty),+) => {$(
        impl $store {
            #[doc(hidden)]
            #[deprecated(note = "use `Storage::problem`")]
            pub fn failed(&self) -> Option<StorageError> {
                match self.problem()? {
                    DiskProblem::Failed { reason, .. }
                    | DiskProblem::ThreadStopped { message: reason } => {
                        Some(StorageError::Failed { reason })
                    }
                    _ => None,
                }
            }
        }
    )+};
}

failed!(dyn Storage, FjallStorage, MemoryStorage);

// Their locks do not poison, but guard only values that a panic leaves whole.
impl std::panic::RefUnwindSafe for MemoryStorage {}
impl std::panic::RefUnwindSafe for FjallStorage {}
impl std::panic::UnwindSafe for FjallStorage {}
