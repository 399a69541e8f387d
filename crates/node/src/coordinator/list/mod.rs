//! Coordinates one page of a listing of one partition: merges the pages of enough replicas.

mod many;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    Blob, Digest, Failure, FailureCode, Frame, List, ListReply, ListedKey, ReplicaList,
    ReplicaListReply,
};
use dynkv_replica::{Page, record::Key};
use dynkv_ring::{NodeId, PartitionId};
use futures_util::{
    FutureExt, StreamExt,
    stream::{self, FuturesUnordered},
};
use tokio::time::sleep;

use crate::{
    coordinator::{
        answer::Answer,
        quorum::Need,
        read::read_merged,
        request::{Context, effective_properties, failure},
    },
    core::Core,
    peers::Patience,
    placement::losses,
};

/// Keys in one page: keeps a reply far below the longest header.
const PAGE_KEYS_MAX: u32 = 1000;

/// Concurrent reads of keys on which the replicas differ.
pub(super) const READS_AT_ONCE: usize = 32;

/// The home replicas that a listing needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ask {
    /// As many as include every write with the bucket's `w`.
    Enough,
    /// All of them: a put with `w = 1` may be on any one.
    All,
}

pub(super) async fn list(
    core: Arc<Core>,
    context: Context,
    request: List,
    ask: Ask,
    answer: Answer,
) {
    match page(&core, &context, &request, ask).await {
        Ok(reply) => answer.done(&reply, Bytes::new()),
        Err(failure) => answer.failed(&failure),
    }
}

async fn page(
    core: &Core,
    context: &Context,
    request: &List,
    ask: Ask,
) -> Result<ListReply, Failure> {
    let partition = PartitionId(request.partition);
    let (wanted, mut homes) = Wanted::of(context, ask)?;
    let is_wanted = homes.contains(&core.cluster.me.id);
    let limit = request.limit.clamp(1, PAGE_KEYS_MAX);
    let own = core.replica.list(
        partition,
        &request.bucket,
        &request.prefix,
        request.after.as_ref().map(|after| &after[..]),
        limit as usize,
        core.passed_ms(),
    );
    homes.retain(|home| *home != core.cluster.me.id);
    core.peers.sort_by_latency(&mut homes);
    let (mut pages, mut listed) = (Vec::new(), Vec::new());
    let mut errors = Vec::new();
    match own {
        _ if !is_wanted => {}
        Ok(_) if core.partitions.lacks_data(partition.0) => {
            errors.push(format!("{} has not copied the partition yet", core.cluster.me.id));
        }
        Ok(page) => {
            pages.push(page);
            listed.push(core.cluster.me.id);
        }
        Err(error) => errors.push(format!("{}: {error}", core.cluster.me.id)),
    }
    let mut homes = homes.into_iter();
    let mut awaited = Vec::new();
    let mut answers = FuturesUnordered::new();
    let mut overdue = FuturesUnordered::new();
    while !wanted.is_met(&listed) {
        let batch = wanted.further(&[&listed[..], &awaited].concat(), || homes.next());
        let has_spare = homes.as_slice().iter().any(|spare| core.peers.is_reachable(*spare));
        let patience = if has_spare { Patience::WhileHeard } else { Patience::Full };
        for home in batch {
            awaited.push(home);
            overdue.push(sleep(context.time_left() / 2).map(move |()| home));
            answers.push(async move {
                (home, remote_page(core, context, request, limit, (home, patience)).await)
            });
        }
        if answers.is_empty() {
            break;
        }
        // Another replica is asked beside an overdue one, whose answer still counts: if all
        // replicas are slow, the next one would not be done in time.
        let home = tokio::select! {
            biased;
            Some((home, answer)) = answers.next() => {
                match answer {
                    Ok(page) => {
                        pages.push(page);
                        listed.push(home);
                    }
                    Err(error) => errors.push(error),
                }
                home
            }
            Some(home) = overdue.next() => home,
        };
        awaited.retain(|other| *other != home);
    }
    drop(answers);
    // A client would repeat a failure until its deadline, for each partition that waits.
    if pages.is_empty() && !losses::waits(&context.view, &context.members) {
        let message = format!(
            "no replica of partition {partition} can be listed ({}): see `dyn status`",
            errors.join("; ")
        );
        return Err(failure(&context.view, FailureCode::Quorum, message));
    }
    let complete = wanted.is_met(&listed);
    if !complete {
        tracing::debug!(%partition, ?errors, "too few replicas have answered a listing");
    }
    let need = Need { replicas: pages.len() as u8, durable: 0, homes: 0 };
    let context = &wanted.context_of_reads(&listed);
    let Merged { keys, next } = merge(pages);
    let keys = stream::iter(keys)
        // The client of a `ListAll` reads each key anyway.
        .map(|(key, live)| (key, live.or((ask == Ask::All).then_some(true))))
        .map(|(key, live)| is_live(core, context, &request.bucket, need, key, live))
        .buffered(READS_AT_ONCE)
        .filter_map(|key| async move { key.transpose() })
        .collect::<Vec<Result<Blob, Failure>>>()
        .await
        .into_iter()
        .collect::<Result<Vec<Blob>, Failure>>()?;
    Ok(ListReply { keys, next, complete, view: context.view.digest })
}

/// The home replicas that a complete page of one partition needs.
pub(super) struct Wanted {
    pub(super) context: Context,
    count: usize,
    /// Whether they must also see all writes, because no named quorum says which ones count.
    sees_all: bool,
}

impl Wanted {
    /// Also returns the home replicas from which the listing may choose.
    pub(super) fn of(context: &Context, ask: Ask) -> Result<(Wanted, Vec<NodeId>), Failure> {
        let all = &*context.members.homes;
        let (count, sees_all, homes) = if ask == Ask::All || context.lacks_regions() {
            (all.len(), false, all.to_vec())
        } else if context.demand.all_writes.is_some() {
            (1, true, all.to_vec())
        } else {
            let homes = context.read_homes().into_owned();
            let r = homes.len().min(effective_properties(context, |_| {})?.r.into());
            let is_named = context.demand.majority || homes.len() < all.len();
            (r.max(context.groups(false).greatest()), !is_named, homes)
        };
        Ok((Wanted { context: context.clone(), count, sees_all }, homes))
    }

    pub(super) fn is_met(&self, listed: &[NodeId]) -> bool {
        let sees_all = || self.context.sees_all_writes(|home| listed.contains(home));
        !listed.is_empty() && listed.len() >= self.count && (!self.sees_all || sees_all())
    }

    /// Takes as many of the `next` home replicas as are needed beside the `asked` ones.
    pub(super) fn further(
        &self,
        asked: &[NodeId],
        mut next: impl FnMut() -> Option<NodeId>,
    ) -> Vec<NodeId> {
        let mut all = asked.to_vec();
        while !self.is_met(&all)
            && let Some(home) = next()
        {
            all.push(home);
        }
        all.split_off(asked.len())
    }

    /// The context for reading the keys on which the `listed` replicas differ. In an incomplete
    /// page, those reads must do with too few replicas as well.
    pub(super) fn context_of_reads(&self, listed: &[NodeId]) -> Context {
        let mut context = self.context.clone();
        context.demand.all_writes.take_if(|_| !self.is_met(listed));
        context
    }
}

async fn remote_page(
    core: &Core,
    context: &Context,
    request: &List,
    limit: u32,
    (home, patience): (NodeId, Patience),
) -> Result<Page, String> {
    let question = ReplicaList {
        bucket: request.bucket.clone(),
        partition: request.partition,
        prefix: request.prefix.clone(),
        after: request.after.clone(),
        limit,
    };
    let frame = Frame::new(&question, Bytes::new());
    // The rest is for reading the keys on which the replicas differ.
    let timeout = context.time_left() * 7 / 8;
    let answer = core.peers.call_with(home, Class::Foreground, frame, timeout, patience).await;
    let answer = answer.and_then(|frame| Ok(frame.message::<ReplicaListReply>()?));
    let reply = answer.map_err(|error| format!("{home}: {error}"))?;
    Ok(Page { keys: reply.keys, more: reply.more })
}

/// Returns the key if it is live. A full read decides where the replicas differ.
pub(super) async fn is_live(
    core: &Core,
    context: &Context,
    bucket: &str,
    need: Need,
    key: Blob,
    live: Option<bool>,
) -> Result<Option<Blob>, Failure> {
    let live = match live {
        Some(live) => live,
        None => {
            let whole =
                Key::new(bucket.to_owned(), key.0.clone(), context.view.membership.partitions());
            let state = read_merged(core, context, &whole, need).await?;
            state.visible_at(core.passed_ms()).next().is_some()
        }
    };
    Ok(live.then_some(key))
}

struct Merged {
    /// Each key and whether it is live; `None` if that takes a read.
    keys: Vec<(Blob, Option<bool>)>,
    /// The next page begins after this key.
    next: Option<Blob>,
}

/// Merges the pages of several replicas, up to the last key that all of them cover.
fn merge(pages: Vec<Page>) -> Merged {
    let replicas = pages.len();
    // A truncated page does not cover the keys after its last one.
    let cut = pages
        .iter()
        .filter(|page| page.more)
        .filter_map(|page| page.keys.last())
        .map(|last| last.key.clone())
        .min();
    let mut keys: BTreeMap<Blob, Vec<(Digest, bool)>> = BTreeMap::new();
    for ListedKey { key, digest, live } in pages.into_iter().flat_map(|page| page.keys) {
        if cut.as_ref().is_none_or(|cut| key <= *cut) {
            keys.entry(key).or_default().push((digest, live));
        }
    }
    let keys = keys.into_iter().map(|(key, held)| (key, verdict(&held, replicas))).collect();
    Merged { keys, next: cut }
}

/// Whether a key is live, by the states of those of the `replicas` that hold it. `None` if that
/// takes a read.
pub(super) fn verdict(held: &[(Digest, bool)], replicas: usize) -> Option<bool> {
    let agree = held.len() == replicas && held.iter().all(|(digest, _)| *digest == held[0].0);
    // Merging only removes versions: a key that is live on no replica is not live.
    let dead = held.iter().all(|(_, live)| !live);
    // Equal states differ only if one replica knows that the values have expired.
    if agree { Some(held.iter().all(|(_, live)| *live)) } else { dead.then_some(false) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `"a1 b2- c3 >"`: keys with digests, `-` for deleted keys, `>` for a truncated page.
    fn page(text: &'static str) -> Page {
        let keys = text.split_whitespace().filter(|word| *word != ">").map(|word| ListedKey {
            key: word.as_bytes()[..1].to_vec().into(),
            digest: Digest(word[1..2].parse().expect("a digit")),
            live: !word.ends_with('-'),
        });
        Page { keys: keys.collect(), more: text.ends_with('>') }
    }

    fn check(pages: &[&'static str], keys: &str, next: Option<&'static str>) {
        let merged = merge(pages.iter().map(|text| page(text)).collect());
        let shown: Vec<String> = merged
            .keys
            .iter()
            .map(|(key, live)| {
                let mark = match live {
                    Some(true) => "+",
                    Some(false) => "-",
                    None => "?",
                };
                format!("{}{mark}", String::from_utf8_lossy(key))
            })
            .collect();
        assert_eq!(shown.join(" "), keys, "{pages:?}");
        assert_eq!(merged.next, next.map(Blob::from), "{pages:?}");
    }

    #[test]
    fn pages_merge_up_to_the_last_common_key() {
        check(&["a1 b2 c3", "a1 b2 c3"], "a+ b+ c+", None);
        check(&["a1 b2 >", "a1 b2 c3"], "a+ b+", Some("b"));
        check(&["a1 c2 >", "a1 b2 >"], "a+ b?", Some("b"));
        check(&["a1 b2", "a1"], "a+ b?", None);
        check(&["a1-", "a1-"], "a-", None);
        check(&["a1-", "a2"], "a?", None);
        check(&["a1-", "a2-"], "a-", None);
        check(&["a1-", ""], "a-", None);
        check(&[""], "", None);
    }
}
