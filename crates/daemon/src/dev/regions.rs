//! The regions of a development cluster. Each has three zones, which get their nodes in turn.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;

use dynkv_admin::nodes::wait_until_known;
use dynkv_admin::{AdminError, text};
use dynkv_client::proto::{BucketQuorum, Quorum, are_regions_ready};
use dynkv_client::ring::{self, Layout, Member, NodeId};
use dynkv_client::{Client, ClusterFile};
use serde::{Deserialize, Serialize};

use crate::DaemonError;
use crate::messages;

/// A datagram between two regions takes this long.
pub const DELAY_MS: u64 = 40;

const ZONES: [char; 3] = ['a', 'b', 'c'];

/// The names of the regions: none, or two to five.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Regions(Vec<NodeId>);

impl FromStr for Regions {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Regions, &'static str> {
        // `dyn dev cut` takes a region in place of a node, so the names have one form.
        let name = |text: &str| {
            let id = text.parse().ok().filter(|id| number(id).is_none());
            id.filter(|_| ring::Regions::is_name(text))
        };
        let names: Vec<NodeId> =
            text.split(',').map(name).collect::<Option<_>>().unwrap_or_default();
        match (2..=5).contains(&names.len()) && BTreeSet::from_iter(&names).len() == names.len() {
            true => Ok(Regions(names)),
            false => Err("write two to five different names in lower case, for example eu,us"),
        }
    }
}

impl TryFrom<String> for Regions {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Regions, &'static str> {
        text.parse()
    }
}

impl From<Regions> for String {
    fn from(regions: Regions) -> String {
        text::join(regions.0).replace(' ', "")
    }
}

fn number(node: &NodeId) -> Option<usize> {
    node.as_str().strip_prefix('n')?.parse().ok()
}

impl Regions {
    /// The names, in the order in which the user gave them.
    pub fn names(&self) -> &[NodeId] {
        &self.0
    }

    /// The number of replicas, which is also the number of founding nodes.
    pub(crate) fn replicas(&self) -> u8 {
        (self.0.len().max(1) * ZONES.len()) as u8
    }

    /// The region of `node`; `None` in a cluster without regions.
    pub fn of(&self, node: NodeId) -> Option<NodeId> {
        let turn = number(&node)?.checked_sub(1)? / ZONES.len();
        Some(self.0[turn.checked_rem(self.0.len())?])
    }

    pub(crate) fn member(&self, node: NodeId) -> Member {
        let zone = |(region, number): (_, usize)| {
            format!("{region}-{}", ZONES[(number - 1) % ZONES.len()])
        };
        Member::new(node).with_zone(self.of(node).zip(number(&node)).map(zone).unwrap_or_default())
    }

    /// Names the regions at the first run, and waits until they are ready. Then makes `local` the
    /// default quorum. Returns whether it is that.
    pub(crate) async fn name(&self, file: &ClusterFile) -> Result<bool, DaemonError> {
        let zones =
            self.0.iter().flat_map(|it| ZONES.map(|z| (format!("{it}-{z}"), it.to_string())));
        // Only a layout without zones is invalid.
        let Ok(change) = Layout::Regions(zones.collect()).to_change() else { return Ok(false) };
        let client = Client::connect(file).await?;
        let is_new = client.view().membership().regions().is_empty();
        if is_new {
            client
                .propose(change, Vec::new())
                .await
                .map_err(AdminError::of("naming the regions"))?;
        }
        for _ in 0..300 {
            if client.refresh().await.is_ok_and(|view| are_regions_ready(view.membership())) {
                if is_new {
                    let change = BucketQuorum::new("", Quorum::Local).to_change();
                    let set = client.propose(change, Vec::new()).await;
                    set.map_err(AdminError::of("setting the default quorum"))?;
                    wait_until_known(&client, messages::note).await;
                }
                return Ok(client.view().buckets().quorum("") == Quorum::Local);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        messages::note("the regions are not ready yet: see `dyn diag`");
        Ok(false)
    }
}
