//! Requests for backups: the buckets that contain keys, and snapshots of nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dynkv_proto::{
    Basis, Blob, Digest, FailureCode, Frame, FreezeReply, HoldingReply, SnapshotsReply,
};
use dynkv_ring::NodeId;
use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::calls::attempts::RetryPolicy;
use crate::calls::request::Answer;
use crate::inner::{Inner, deadline};
use crate::operators::admin::{Recipient, ask, into_future};
use crate::operators::holdings::{Replies, combine, reply_of};
use crate::operators::maintenance::ask_node;
use crate::{ClusterView, Error};

/// A request for the buckets that contain keys. Created by
/// [`Client::list_buckets`](crate::Client::list_buckets); await it to send it.
///
/// ```no_run
/// # async fn example(client: &dynkv_client::Client) -> Result<(), dynkv_client::Error> {
/// let found = client.list_buckets().await?;
/// println!("{:?}{}", found.buckets, if found.complete { "" } else { " and perhaps others" });
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct ListBuckets {
    inner: Arc<Inner>,
    timeout: Option<Duration>,
}

/// A member that has not answered for so long is asked whether it answers at all.
const LATE: Duration = Duration::from_millis(75);

/// How often the nodes list again because members or partitions were changing, and the pause.
const REPETITIONS_MAX: usize = 4;
const PAUSE: Duration = Duration::from_millis(50);

/// The buckets that contain keys.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BucketNames {
    /// The names.
    pub buckets: BTreeSet<String>,
    /// Whether the list includes every bucket with a write that `w` home replicas had acknowledged.
    /// Buckets whose keys are only kept as hints can be missing.
    pub complete: bool,
    /// The members that did not answer, with the reasons.
    pub unanswered: Vec<(NodeId, Error)>,
    /// Why the disks of the other members may lack a bucket.
    pub objection: Option<String>,
}

/// What the nodes have said of their disks while they listed their buckets.
type Reports = BTreeMap<NodeId, Report>;

struct Report {
    /// The reply after the listing. The node counts as filled only if it was so before, too.
    reply: HoldingReply,
    /// Whether it has held the same partitions all the time.
    is_steady: bool,
}

impl ListBuckets {
    pub(crate) fn new(inner: Arc<Inner>) -> ListBuckets {
        ListBuckets { inner, timeout: None }
    }

    /// The time limit for each node and page of names. Default:
    /// [`Options::timeout`](crate::Options::timeout).
    pub fn timeout(mut self, timeout: Duration) -> ListBuckets {
        self.timeout = Some(timeout);
        self
    }

    async fn run(self) -> Result<BucketNames, Error> {
        let until = deadline(&self.inner, self.timeout);
        self.inner.ensure_founded(until).await?;
        let members =
            || Vec::from_iter(self.inner.view().membership().members().map(|it| it.member.id));
        let (mut earlier, mut repetitions) = (BTreeSet::new(), 0);
        let mut listed = Vec::new();
        loop {
            let asked = members();
            let view = self.inner.view();
            let Some((mut names, reports)) = self.clone().ask_members(until).await? else {
                continue;
            };
            names.buckets.extend(earlier);
            let knew_members = asked == members();
            let has_all = names.unanswered.is_empty();
            let is_decided = are_still(&self.inner, &reports, &view) || names.complete && !has_all;
            if knew_members && is_decided {
                return Ok(names);
            }
            // A new holder may have listed before its copy, and the former one after dropping its
            // own. Or this client did not know of the new holder. A second listing finds the keys.
            names.complete &= knew_members && listed == asked;
            let has_time = Instant::now() < until;
            // While partitions move, only the time limits the repetitions.
            let may_repeat = if repetitions < REPETITIONS_MAX {
                has_time || has_all
            } else {
                has_time && reports.values().any(|report| !report.is_steady)
            };
            if names.complete || !may_repeat {
                return Ok(names);
            }
            if names.objection.is_some() {
                sleep(PAUSE).await;
            }
            (earlier, repetitions) = (names.buckets, repetitions + 1);
            listed = if has_all { asked } else { Vec::new() };
        }
    }

    /// `None` if a change of members has spoiled the answers, and `until` leaves time for new ones.
    async fn ask_members(self, until: Instant) -> Result<Option<(BucketNames, Reports)>, Error> {
        let ListBuckets { inner, timeout } = self;
        let view = inner.view();
        let mut asked = JoinSet::new();
        for state in view.membership().members() {
            let (inner, node) = (inner.clone(), state.member.id);
            let runtime = inner.pool.runtime().clone();
            let answer = async move { (node, held_buckets(&inner, node, timeout).await) };
            asked.spawn_on(answer, &runtime);
        }
        let mut names = BucketNames::default();
        let mut reports = Reports::new();
        let mut open: Vec<NodeId> = view.membership().members().map(|it| it.member.id).collect();
        let mut has_news = false;
        loop {
            let joined = tokio::select! {
                biased;
                joined = asked.join_next() => joined,
                () = until_silent(&inner, &open), if has_news => {
                    has_news = false;
                    judge(&inner, &mut names, &reports, timeout).await;
                    let has_moved = !are_still(&inner, &reports, &view);
                    if !names.complete && has_moved && Instant::now() < until {
                        return Ok(None);
                    } else if !names.complete {
                        continue;
                    }
                    let silent = || Error::refused(FailureCode::NoAnswer, "no answer in time");
                    names.unanswered.extend(open.iter().map(|node| (*node, silent())));
                    None
                }
            };
            let Some(joined) = joined else { break };
            let (node, answer) = joined.map_err(|error| {
                let message =
                    format!("an answer was lost ({error}): keep the client's runtime running");
                Error::refused(FailureCode::NoAnswer, message)
            })?;
            open.retain(|other| *other != node);
            match answer {
                Ok((buckets, report)) => {
                    has_news = true;
                    reports.insert(node, report);
                    names.buckets.extend(buckets);
                }
                Err(error) => names.unanswered.push((node, error)),
            }
        }
        names.unanswered.sort_by_key(|(node, _)| *node);
        if has_news && !names.complete {
            judge(&inner, &mut names, &reports, timeout).await;
        }
        Ok(Some((names, reports)))
    }
}

impl IntoFuture for ListBuckets {
    type Output = Result<BucketNames, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Result<BucketNames, Error>> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

impl fmt::Debug for ListBuckets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ListBuckets").finish_non_exhaustive()
    }
}

pub(crate) async fn is_n_changing(inner: &Arc<Inner>) -> bool {
    let view = inner.view();
    if !view.has_n_changed() {
        return false;
    }
    let (ring, until) = (view.ring(), deadline(inner, None));
    let read = |frame: &Frame| Ok(Answer::new(frame.body.clone(), Digest::default()));
    let counts =
        ask(inner, &Recipient::AnyNode, RetryPolicy::Read, until, &empty_page(), read).await;
    let wanted = ring.partitions().ids().map(|partition| ring.homes(partition).len() as u8);
    !counts.is_ok_and(|counts| wanted.eq(counts))
}

fn empty_page() -> dynkv_proto::ListBuckets {
    dynkv_proto::ListBuckets { after: Some(vec![u8::MAX; 8].into()) }
}

/// Returns when none of `nodes` answers even for an empty page: they are not merely slow.
async fn until_silent(inner: &Arc<Inner>, nodes: &[NodeId]) {
    let request = empty_page();
    loop {
        sleep(LATE).await;
        let until = Instant::now() + LATE * 2;
        let answers = nodes.iter().map(async |node| {
            ask_node(inner, &Recipient::Node(*node), until, RetryPolicy::Once, &request).await
        });
        if join_all(answers).await.iter().all(Result::is_err) {
            return;
        }
    }
}

/// Whether no partition has moved while the nodes listed, and all have known the members of `view`.
fn are_still(inner: &Inner, reports: &Reports, view: &ClusterView) -> bool {
    let basis_of = |view: &ClusterView| Basis::of(view.history(), view.buckets());
    let basis = basis_of(view);
    let is_still = |Report { reply, is_steady }: &Report| {
        *is_steady && reply.is_placed && reply.has_members_of(view.digest(), &basis)
    };
    basis_of(&inner.view()).members == basis.members && reports.values().all(is_still)
}

/// Decides whether the nodes that have replied have every acknowledged write.
async fn judge(
    inner: &Arc<Inner>,
    names: &mut BucketNames,
    reports: &Reports,
    timeout: Option<Duration>,
) {
    let listed: BTreeSet<NodeId> = reports.keys().copied().collect();
    // If all members have listed, it does not matter which partitions each has held.
    let has_all = inner.view().membership().members().all(|it| listed.contains(&it.member.id));
    let proofs = reports.iter().filter(|(_, report)| has_all || report.is_steady);
    let replies: Replies = proofs.map(|(node, report)| (*node, report.reply.clone())).collect();
    let holdings = combine(inner, &replies, timeout).await;
    names.objection = holdings.has_all_writes(&holdings.buckets(), &listed).objection();
    names.complete = names.objection.is_none();
}

/// The buckets of one node, and the state of its disk meanwhile.
async fn held_buckets(
    inner: &Arc<Inner>,
    node: NodeId,
    timeout: Option<Duration>,
) -> Result<(BTreeSet<String>, Report), Error> {
    let mut before = reply_of(inner, node, deadline(inner, timeout)).await?;
    let names = buckets_of(inner, node, timeout).await?;
    let mut reply = reply_of(inner, node, deadline(inner, timeout)).await?;
    // That is news of other nodes.
    before.laggards.clone_from(&reply.laggards);
    before.former_disks.clone_from(&reply.former_disks);
    // A change of a bucket moves no partition.
    if reply.basis.as_ref().is_some_and(|basis| before.has_members_of(reply.view, basis)) {
        before.view = reply.view;
        before.basis.clone_from(&reply.basis);
    }
    let is_steady = reply == before;
    reply.is_serving &= before.is_serving;
    reply.is_refilling |= before.is_refilling;
    Ok((names, Report { reply, is_steady }))
}

/// The buckets of which one node stores keys.
async fn buckets_of(
    inner: &Arc<Inner>,
    node: NodeId,
    timeout: Option<Duration>,
) -> Result<BTreeSet<String>, Error> {
    let (mut names, mut after): (_, Option<Blob>) = (BTreeSet::new(), None);
    loop {
        let request = dynkv_proto::ListBuckets { after: after.take() };
        let until = deadline(inner, timeout);
        let page =
            ask_node(inner, &Recipient::Node(node), until, RetryPolicy::Read, &request).await?;
        names.extend(page.buckets);
        match page.next {
            Some(next) => after = Some(next),
            None => return Ok(names),
        }
    }
}

/// A request to a node to stop writing to its disk for a moment. Created by
/// [`Client::freeze`](crate::Client::freeze); await it to send it.
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct Freeze {
    inner: Arc<Inner>,
    recipient: Recipient,
    time: Duration,
    timeout: Option<Duration>,
}

into_future!(Freeze -> FreezeReply);

impl Freeze {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId, time: Duration) -> Freeze {
        Freeze { inner, recipient: Recipient::Node(node), time, timeout: None }
    }

    async fn run(self) -> Result<FreezeReply, Error> {
        let Freeze { inner, recipient, time, timeout } = self;
        let timeout_ms = u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
        let request = dynkv_proto::Freeze { timeout_ms };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Once, &request).await
    }
}

/// A request for the snapshots of a node. Created by
/// [`Client::snapshots`](crate::Client::snapshots); await it to send it.
#[derive(Clone)]
#[must_use = "a request is only sent when it is awaited"]
pub struct Snapshots {
    inner: Arc<Inner>,
    recipient: Recipient,
    timeout: Option<Duration>,
}

into_future!(Snapshots -> SnapshotsReply);

impl Snapshots {
    pub(crate) fn of(inner: Arc<Inner>, node: NodeId) -> Snapshots {
        Snapshots { inner, recipient: Recipient::Node(node), timeout: None }
    }

    async fn run(self) -> Result<SnapshotsReply, Error> {
        let Snapshots { inner, recipient, timeout } = self;
        let request = dynkv_proto::Snapshots { reserved: 0 };
        ask_node(&inner, &recipient, deadline(&inner, timeout), RetryPolicy::Read, &request).await
    }
}
