//! The named quorum and the region of a client (`docs/internals/protocols/regions.md`).

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use dynkv_proto::{FailureCode, Frame, Quorum, ReadPurpose, Scope, kinds};
use dynkv_ring::{NodeId, PartitionId};
use tokio::time::Instant;

use crate::calls::health::Reach;
use crate::cluster_file::check_region;
use crate::inner::{Inner, Location};
use crate::operators::backup::is_n_changing;
use crate::{Client, ClusterView, Error};

/// How many near hosts are asked before the home replicas of other regions.
const NEAR_HOSTS_MAX: usize = 3;

impl Client {
    /// A client whose reads, writes and listings need `quorum` instead of that of their bucket. It
    /// shares the connections of this one, so it is cheap enough for a single request.
    ///
    /// Watches ignore the quorum.
    ///
    /// ```no_run
    /// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::Error> {
    /// use dynkv_client::Quorum;
    ///
    /// let cart = client.with_quorum(Quorum::Majority).get("carts", "alice").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_quorum(&self, quorum: Quorum) -> Client {
        Client { inner: self.inner.with_quorum(quorum) }
    }

    /// A client in the region `name`, whatever the [cluster file](crate::ClusterFile::region) says.
    /// It shares the connections of this one, and asks the nodes of that region first.
    ///
    /// The cluster may name the region later. Until then, the quorums `local` and `remote` fail.
    ///
    /// # Errors
    /// [`Error`] if no region can have this name.
    pub fn in_region(&self, name: impl AsRef<str>) -> Result<Client, Error> {
        check_region(name.as_ref()).map_err(|it| Error::refused(FailureCode::Invalid, it))?;
        let location = Location::Region(name.as_ref().into());
        Ok(Client { inner: self.inner.derive(self.inner.quorum, location) })
    }

    /// Like [`in_region`](Client::in_region), with the region that `node` has now or gets later.
    #[must_use]
    pub fn beside(&self, node: NodeId) -> Client {
        Client { inner: self.inner.derive(self.inner.quorum, Location::Beside(node)) }
    }

    /// Whether a partition may still have its number of replicas from before a change of n. If n
    /// has ever changed, this asks a node, and needs the right to read all buckets.
    pub async fn is_n_changing(&self) -> bool {
        is_n_changing(&self.inner).await
    }
}

impl Inner {
    pub(crate) fn with_quorum(&self, quorum: Quorum) -> Arc<Inner> {
        self.derive(Some(quorum), self.location.clone())
    }

    /// The client's region, if the cluster has regions.
    fn region<'a>(&'a self, view: &'a ClusterView) -> Option<&'a str> {
        let regions = view.membership().regions();
        match &self.location {
            Location::Unknown => None,
            Location::Region(name) => (!regions.is_empty()).then_some(&**name),
            Location::Beside(node) => regions.of(node),
        }
    }

    pub(crate) fn scope(&self, view: &ClusterView) -> Scope {
        Scope::new(self.quorum, self.region(view).map(String::from))
    }

    /// Adds the scope to a request that needs it.
    pub(crate) fn scoped(&self, view: &ClusterView, mut frame: Frame) -> Frame {
        use kinds::*;
        if self.lists_all_writes && matches!(frame.kind, LIST | LIST_MANY) {
            frame.body = ReadPurpose::AllWrites.to_body();
        }
        let region = self.region(view);
        let needs_scope = match frame.kind {
            GET | PUT | PUT_WITH | RESTORE | EDIT_MAP | TOUCH | TAKE_TURN | LIST | LIST_ALL
            | LIST_MANY => {
                match self.quorum {
                    None => region.is_some(),
                    // It needs no scope as long as there is no quorum to override.
                    Some(Quorum::None) => {
                        region.is_some() || view.buckets().quorums().next().is_some()
                    }
                    Some(_) => true,
                }
            }
            _ => false,
        };
        match needs_scope || view.has_n_changed() && Scope::is_required(frame.kind) {
            true => self.scope(view).wrap(frame),
            false => frame,
        }
    }

    /// The home replicas on the ring. If none is in the client's region, also some members there.
    ///
    /// The ring names the future replicas. Until the partition has moved, which a cut prevents, a
    /// `local` request needs the present ones, and any near member is one or forwards to one.
    pub(crate) fn first_choices<'a>(
        &self,
        view: &'a ClusterView,
        partition: PartitionId,
    ) -> Cow<'a, [NodeId]> {
        let (homes, region) = (view.ring().homes(partition), self.region(view));
        let is_near = |node: &NodeId| view.membership().regions().of(node) == region;
        if region.is_none() || homes.iter().any(is_near) {
            return homes.into();
        }
        let members = view.membership().members().map(|state| &state.member);
        let mut near = Vec::from_iter(members.filter(|member| is_near(&member.id)));
        let (first, mut hosts) = (partition.0 as usize % near.len().max(1), BTreeSet::new());
        near.rotate_left(first);
        let apart = near.iter().filter(|member| hosts.insert(member.host_id()));
        apart.take(NEAR_HOSTS_MAX).map(|member| member.id).chain(homes.iter().copied()).collect()
    }

    /// Puts the healthy nodes of the client's region first, and otherwise keeps the order. If the
    /// first one `leads`, a failure for lack of time does not count.
    pub(crate) fn near_first(
        &self,
        view: &ClusterView,
        nodes: &mut [(NodeId, Reach)],
        leads: bool,
    ) {
        let Some(region) = self.region(view) else { return };
        let (health, now) = (self.health.lock(), Instant::now());
        nodes.sort_by_key(|(node, reach)| {
            view.membership().regions().of(node) != Some(region)
                || *reach == Reach::Down
                || if leads { !health.may_lead(*node, now) } else { health.is_suspect(*node, now) }
        });
    }
}
