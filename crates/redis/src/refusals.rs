//! Brings refused commands to the log and to `dyn diag`, because many libraries hide errors.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dynkv_client::Client;
use dynkv_client::net::Right;
use dynkv_client::proto::RefusedCommand;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::reply::{LIMIT, QUEUED, Reply, UNSUPPORTED};
use crate::scope::Scope;
use crate::store::now_ms;

/// Redis would have run these commands, and a repetition does not help.
const CODES: [&str; 4] = [UNSUPPORTED, LIMIT, "OOM", "NOPERM"];

/// Beyond so many kinds of refusals, the one that has rested longest is forgotten.
const KINDS_MAX: usize = 20;

/// A kind is forgotten after this time without a refusal.
const KEPT_TIME: Duration = Duration::from_secs(60 * 60);

/// How often the list is reported if it has changed, and if it has not.
const CHANGE_PERIOD: Duration = Duration::from_secs(1);
const REPORT_PERIOD: Duration = Duration::from_secs(10);

/// How often the log repeats a kind that goes on.
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// No command has a longer name.
const NAME_BYTES_MAX: usize = 32;

/// The recent refusals of one gateway.
#[derive(Clone, Debug)]
pub(crate) struct Refusals {
    gateway: u64,
    list: Arc<Mutex<List>>,
}

#[derive(Debug, Default)]
struct List {
    /// The kind with the latest refusal comes last.
    kinds: VecDeque<Kind>,
    has_reporter: bool,
}

#[derive(Debug)]
struct Kind {
    refused: RefusedCommand,
    latest: Instant,
    /// The count in its latest line of the log, and the time of that line.
    logged: Option<(u64, Instant)>,
}

impl Default for Refusals {
    fn default() -> Refusals {
        Refusals { gateway: rand::random(), list: Arc::default() }
    }
}

impl Refusals {
    /// Counts the `error` of the command with this `name`.
    pub(crate) fn note(&self, scope: &Scope, name: &[u8], error: &Reply) {
        let Reply::Error(code, reason) = error else { return };
        let client = scope.guest.client();
        let mut refused = RefusedCommand::default();
        refused.gateway = self.gateway;
        refused.bucket.clone_from(&scope.bucket);
        let name = name[..name.len().min(NAME_BYTES_MAX)].to_ascii_uppercase();
        refused.command = name.escape_ascii().to_string();
        refused.code = (*code).into();
        refused.reason =
            reason[..reason.floor_char_boundary(RefusedCommand::TEXT_BYTES_MAX)].into();
        refused.latest_ms = now_ms(client);
        let mut list = self.list.lock();
        list.add(refused);
        if !std::mem::replace(&mut list.has_reporter, true) {
            tokio::spawn(self.clone().report(client.clone()));
        }
    }

    /// Returns when the list is empty.
    async fn report(self, client: Client) {
        let mut reported = Vec::new();
        let mut reported_at = Instant::now();
        loop {
            let refused = self.list.lock().review();
            if refused.is_empty() {
                return;
            }
            if refused != reported || reported_at.elapsed() >= REPORT_PERIOD {
                reported.clone_from(&refused);
                reported_at = Instant::now();
                if let Err(error) = client.report_refusals(refused).await {
                    tracing::debug!(%error, "no node has taken the refusals of the Redis port");
                }
            }
            sleep(CHANGE_PERIOD).await;
        }
    }
}

impl List {
    fn add(&mut self, mut refused: RefusedCommand) {
        let at = self.kinds.iter().position(|kind| kind.refused.counts_same(&refused));
        let earlier = at.and_then(|at| self.kinds.remove(at));
        refused.count = 1 + earlier.as_ref().map_or(0, |kind| kind.refused.count);
        if self.kinds.len() == KINDS_MAX {
            self.kinds.pop_front();
        }
        let logged = earlier.and_then(|kind| kind.logged);
        self.kinds.push_back(Kind { refused, latest: Instant::now(), logged });
    }

    /// Forgets old kinds, logs new refusals, and returns all that are left.
    fn review(&mut self) -> Vec<RefusedCommand> {
        self.kinds.retain(|kind| kind.latest.elapsed() < KEPT_TIME);
        self.has_reporter = !self.kinds.is_empty();
        for kind in &mut self.kinds {
            let RefusedCommand { bucket, command, code, reason, count, .. } = &kind.refused;
            if kind.logged.is_none_or(|(logged, at)| logged < *count && at.elapsed() >= LOG_PERIOD)
            {
                // The log leaves out equal messages, whatever their fields.
                let text = format!("the Redis port has refused {command} in bucket {bucket:?}");
                tracing::warn!(count, reason, "{text} with {code}");
                kind.logged = Some((*count, Instant::now()));
            }
        }
        self.kinds.iter().map(|kind| kind.refused.clone()).collect()
    }
}

/// The names of a connection's commands, until their replies. Each request gets one, in order.
#[derive(Default)]
pub(crate) struct Names {
    unanswered: VecDeque<Bytes>,
    /// Those of a `MULTI`.
    queued: Vec<Bytes>,
}

impl Names {
    pub(crate) fn push(&mut self, name: Bytes) {
        self.unanswered.push_back(name);
    }

    /// Takes the next reply of the connection, and notes its refusals. Returns the reply to send.
    pub(crate) fn answer(&mut self, reply: Reply, scope: &Scope) -> Reply {
        let name = self.unanswered.pop_front().expect("each reply has its request");
        if reply == QUEUED {
            self.queued.push(name);
            return reply;
        }
        note_refusal(scope, &name, &reply);
        // Any other reply ends or aborts a `MULTI`.
        if !self.queued.is_empty() && !name.eq_ignore_ascii_case(b"multi") {
            let queued = std::mem::take(&mut self.queued);
            if let Reply::Array(replies) = &reply {
                queued.iter().zip(replies).for_each(|(name, it)| note_refusal(scope, name, it));
            }
        }
        // phpredis takes any error of it for an empty set, so Laravel would seem to flush a tag.
        let is_hidden = reply.code() == Some(UNSUPPORTED) && name.eq_ignore_ascii_case(b"zscan");
        if is_hidden { Reply::Hangup } else { reply }
    }
}

fn note_refusal(scope: &Scope, name: &[u8], reply: &Reply) {
    // A stranger must not fill the log.
    if reply.code().is_some_and(|code| CODES.contains(&code))
        && scope.guest.check(Right::Connect).is_ok()
    {
        scope.port.refusals.note(scope, name, reply);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    fn add(list: &mut List, command: &str) {
        let mut refused = RefusedCommand::default();
        refused.command = command.into();
        list.add(refused);
    }

    #[tokio::test(start_paused = true)]
    async fn kind_is_counted_until_it_rests_for_an_hour() {
        let mut list = List::default();
        for number in 0..2 * KINDS_MAX {
            add(&mut list, &number.to_string());
            add(&mut list, "ZADD");
        }
        assert_eq!(list.review().len(), KINDS_MAX);
        advance(KEPT_TIME / 2).await;
        add(&mut list, "ZADD");
        advance(KEPT_TIME / 2).await;
        let counts = Vec::from_iter(list.review().iter().map(|it| it.count));
        assert_eq!(counts, [2 * KINDS_MAX as u64 + 1]);
        advance(KEPT_TIME / 2).await;
        assert!(list.review().is_empty() && !list.has_reporter);
    }
}
