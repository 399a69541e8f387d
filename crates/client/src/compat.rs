//! The names of release 0.1.0, as deprecated wrappers.

#![allow(deprecated)]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_proto::{Create, FailureCode, Feature, FirstMember, NodeInfo};
use dynkv_ring::{Change, Entry, Founding, Member, NodeId};

use crate::inner::Inner;
use crate::operators::admin::Recipient;
use crate::{Client, CreateCluster, Error, InspectKey, Propose};

#[doc(hidden)]
#[deprecated(note = "use `InspectKey`")]
pub type Held = InspectKey;

impl Client {
    #[doc(hidden)]
    #[deprecated(note = "use `inspect_key`")]
    pub fn held(&self, node: NodeId, bucket: impl Into<String>, key: impl Into<Bytes>) -> Held {
        self.inspect_key(node, bucket, key)
    }

    /// The nodes choose the id of the founding, and enable the features that all of them know.
    #[doc(hidden)]
    #[deprecated(note = "use `create_cluster`")]
    pub fn found(
        &self,
        founding: Founding,
        _features: impl IntoIterator<Item = Feature>,
        nodes: Vec<NodeInfo>,
    ) -> Propose {
        let mut propose = self.propose(Change::Create(founding), nodes);
        propose.founds = true;
        propose
    }
}

impl Propose {
    #[doc(hidden)]
    #[deprecated(note = "use `to`, or `Client::create_cluster`")]
    pub fn at(mut self, address: impl Into<String>) -> Propose {
        self.recipient = Recipient::Address(address.into());
        self
    }
}

/// Creates the cluster of [`Client::found`], and returns the first entry of its history.
pub(crate) async fn found(
    inner: Arc<Inner>,
    recipient: Recipient,
    founding: Founding,
    nodes: Vec<NodeInfo>,
    timeout: Option<Duration>,
) -> Result<Entry, Error> {
    let invalid = |message: String| Error::refused(FailureCode::Invalid, message);
    let view = inner.view();
    let Founding { id: _, cluster, partitions, replicas, members } = founding;
    if cluster != inner.cluster {
        return Err(invalid(format!(
            "the certificate is not of cluster '{cluster}': correct the name"
        )));
    }
    let locate =
        |member: Member| match nodes.iter().chain(view.nodes()).find(|it| it.id == member.id) {
            Some(node) => Ok(FirstMember { member, address: node.address.clone() }),
            None => Err(invalid(format!("{} has no address: add it to `nodes`", member.id))),
        };
    let members: Vec<_> = members.into_iter().map(locate).collect::<Result<_, _>>()?;
    let address = match recipient {
        Recipient::Address(address) => Some(address),
        Recipient::Node(node) => Some(locate(Member::new(node))?.address),
        Recipient::AnyNode => members.first().map(|first| first.address.clone()),
    };
    let address = address.ok_or_else(|| invalid("the founding has no member: add one".into()))?;
    let request = Create { partitions, replicas, members, seeds: Vec::new() };
    let timeout = timeout.unwrap_or(inner.options.timeout);
    CreateCluster::new(inner.clone(), address.clone(), request).timeout(timeout).await?;

    if let Err(error) = inner.ask_seed(&address, timeout).await {
        tracing::debug!(%error, "the view was not refreshed");
    }
    inner.view().history().entries().next().cloned().ok_or_else(|| Error::Unknown {
        code: None,
        node: None,
        put_id: None,
        message: "the cluster is founded, but its history has not arrived: call `refresh`".into(),
    })
}
