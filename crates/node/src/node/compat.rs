//! The names of release 0.1.0, as deprecated wrappers.

use dynkv_proto::{Create, Failure, FailureCode, FirstMember, NodeInfo};
use dynkv_ring::{Founding, Member};

use crate::{node::Node, support::notify::ChangeListener};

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
