//! Coordinates one page of a listing of one partition: merges the pages of enough replicas.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use dynkv_net::Class;
use dynkv_proto::{
    Blob, Digest, Failure, FailureCode, Frame, List, ListReply, ListedKey, ReplicaList,
    ReplicaListReply,
};
use dynkv_ring::{NodeId, PartitionId};
use futures_util::{
    StreamExt,
    stream::{self, FuturesUnordered},
};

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
    planted::{self, Bug},
    record::Key,
    replica::Page,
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
    let (wanted, mut homes) = replicas_wanted(context, ask)?;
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
    let mut pages: Vec<Page> = Vec::new();
    let mut errors = Vec::new();
    match own {
        _ if !is_wanted => {}
        Ok(_) if core.configurations.lacks_data(partition.0) => {
            errors.push(format!("{} has not copied the partition yet", core.cluster.me.id));
        }
        Ok(page) => pages.push(page),
        Err(error) => errors.push(format!("{}: {error}", core.cluster.me.id)),
    }
    let mut homes = homes.into_iter();
    while pages.len() < wanted {
        let batch: Vec<NodeId> = homes.by_ref().take(wanted - pages.len()).collect();
        if batch.is_empty() {
            break;
        }
        let patience = match homes.as_slice().iter().any(|spare| core.peers.is_reachable(*spare)) {
            true => Patience::WhileHeard,
            false => Patience::Full,
        };
        let mut asked: FuturesUnordered<_> = batch
            .into_iter()
            .map(|home| remote_page(core, context, request, limit, (home, patience)))
            .collect();
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(page) => pages.push(page),
                Err(error) => errors.push(error),
            }
        }
    }
    // A client would repeat a failure until its deadline, for each partition that waits.
    if pages.is_empty() && !losses::waits(&context.view, &context.members) {
        let message = format!(
            "no replica of partition {partition} can be listed ({}): see `dyn status`",
            errors.join("; ")
        );
        return Err(failure(&context.view, FailureCode::Quorum, message));
    }
    let complete = pages.len() >= wanted;
    if !complete {
        tracing::debug!(%partition, ?errors, "too few replicas have answered a listing");
    }
    let need = Need { replicas: pages.len().min(wanted) as u8, durable: 0, homes: 0 };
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

/// How many home replicas a complete page needs, and those from which it may choose.
pub(super) fn replicas_wanted(
    context: &Context,
    ask: Ask,
) -> Result<(usize, Vec<NodeId>), Failure> {
    let ask = if context.lacks_regions() { Ask::All } else { ask };
    let all = &*context.members.homes;
    let homes = if ask == Ask::All { all.to_vec() } else { context.read_homes().into_owned() };
    let properties = effective_properties(context, |_| {})?.capped(homes.len() as u8);
    let enough = match context.demand.majority || homes.len() < all.len() {
        true => homes.len() / 2 + 1,
        // An acknowledged write is on at least w home replicas, so any n - w + 1 of them have it.
        false => {
            (homes.len() + 1 - usize::from(properties.w)).max(context.groups(false).greatest())
        }
    };
    let wanted = if ask == Ask::All { homes.len() } else { enough.max(properties.r.into()) };
    Ok((if planted::is(Bug::SyncedFromOneCopy) { 1 } else { wanted }, homes))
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
    // Half of the time left: the other half is for another home replica.
    let timeout = context.time_left() / 2;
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
