//! Takes a snapshot of several nodes at one moment.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dynkv_client::net::slack::slack;
use dynkv_client::proto::{FailureCode, RunState, TakeSnapshot};
use dynkv_client::ring::NodeId;
use dynkv_client::{Client, Error};
use tokio::time::{Instant, sleep};

use super::nodes::Snapshot;
use super::progress::Progress;
use crate::error::AdminError;
use crate::nodes::{NodeAnswer, answer_time, ask_each, check_refused};
use crate::report::reports;
use crate::text;

/// The longest time for which nodes stop writing, so that all snapshots show the same moment.
const FREEZE: Duration = Duration::from_millis(900);

/// How often to ask nodes for their progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A node that leaves so many questions in a row unanswered counts as down.
const SILENCES_MAX: u32 = 3;

/// A node whose file has not grown for so long counts as failed.
const STALLED_AFTER: Duration = Duration::from_secs(5 * 60);

reports! {
    /// A snapshot that was taken.
    pub struct TakeReport, fn of(name: &str, one_moment: bool, rows: Vec<NodeAnswer<Snapshot>>) {
        /// Its name.
        name: String = name.into(),
        /// Whether all nodes have written their files.
        complete: bool = rows.iter().all(|row| row.answer.is_ok()),
        /// Whether all files show the same moment.
        one_moment: bool = one_moment,
        /// The file of each node.
        snapshots: Vec<NodeAnswer<Snapshot>> = rows,
    }
}

/// The time as the name of a snapshot: `20260131-120000`.
pub fn default_name(time: SystemTime) -> String {
    let ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let digits: String = text::utc(ms).chars().filter(char::is_ascii_digit).collect();
    let (date, time) = digits.split_at(8);
    format!("{date}-{time}")
}

/// A random number for a set of files. It is odd, and every reader of JSON keeps all its bits.
pub(super) fn new_set() -> u64 {
    (RandomState::new().hash_one(SystemTime::now()) >> 11) | 1
}

/// Takes the snapshot `name` of `nodes`, and waits until they have written their files.
pub async fn take(
    client: &Client,
    nodes: &[NodeId],
    name: &str,
    progress: &Progress,
) -> Result<TakeReport, AdminError> {
    let (begun, late) = take_set(client, nodes, name, new_set(), answer_time(client)).await?;
    Ok(TakeReport::of(name, late.is_empty(), all_written(client, begun, name, progress).await))
}

/// Returns whether each node has begun its file, and the late nodes. The files of all others show
/// one moment.
pub(super) async fn take_set(
    client: &Client,
    nodes: &[NodeId],
    name: &str,
    set: u64,
    freeze_within: Duration,
) -> Result<(Vec<NodeAnswer<()>>, Vec<NodeId>), AdminError> {
    let limit = answer_time(client);
    let frozen = ask_each(client, nodes, |node| {
        client.freeze(node, FREEZE + slack()).timeout(freeze_within)
    })
    .await;
    let frozen = check_refused("snapshot create", frozen)?;
    let frozen: Vec<NodeId> = frozen.iter().filter_map(|row| Some(row.answered()?.0)).collect();
    let request = TakeSnapshot::new(name.into(), set, frozen);
    let taken = ask_each(client, nodes, |node| client.take_snapshot(node, request.clone(), limit));
    let (mut rows, mut late) = (Vec::new(), Vec::new());
    for NodeAnswer { node, answer } in check_refused("snapshot create", taken.await)? {
        if !request.frozen.contains(&node) || !answer.as_ref().is_ok_and(|taken| taken.frozen) {
            late.push(node);
        }
        rows.push(NodeAnswer { node, answer: answer.map(drop) });
    }
    Ok((rows, late))
}

/// Waits for the files that the nodes have `begun`.
pub(super) async fn all_written(
    client: &Client,
    begun: Vec<NodeAnswer<()>>,
    name: &str,
    progress: &Progress,
) -> Vec<NodeAnswer<Snapshot>> {
    let mut rows = Vec::new();
    for NodeAnswer { node, answer } in begun {
        let answer = match answer {
            Ok(()) => written(client, node, name, progress).await,
            Err(error) => Err(error),
        };
        rows.push(NodeAnswer { node, answer });
    }
    rows
}

/// Waits until a node has written its file.
pub(super) async fn written(
    client: &Client,
    node: NodeId,
    name: &str,
    progress: &Progress,
) -> Result<Snapshot, Error> {
    let failed = |message| Error::NotDone { code: FailureCode::Storage, node: Some(node), message };
    let (mut silences, mut bytes, mut grown) = (0, 0, Instant::now());
    loop {
        match client.snapshots(node).timeout(answer_time(client)).await {
            Err(error) if silences + 1 == SILENCES_MAX => return Err(error),
            Err(_) => silences += 1,
            // A node that restarts forgets the snapshot, and does not complete it.
            Ok(reply) => match reply.snapshots.into_iter().find(|info| info.name == name) {
                None => return Err(failed("the node has stopped before the end".into())),
                Some(info) if info.state == RunState::Running => {
                    silences = 0;
                    if info.bytes != bytes {
                        (bytes, grown) = (info.bytes, Instant::now());
                    } else if grown.elapsed() > STALLED_AFTER {
                        return Err(failed("its file has stopped growing: check its disk".into()));
                    }
                    progress.set(format!("{node} writes its snapshot"), info.bytes, 0);
                }
                Some(info) if info.state == RunState::Done => return Ok(Snapshot::of(info)),
                Some(info) => return Err(failed(info.error)),
            },
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_name_is_the_time() {
        let time = UNIX_EPOCH + Duration::from_secs(951_782_399);
        assert_eq!(default_name(time), "20000228-235959");
    }
}
