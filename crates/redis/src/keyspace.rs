//! Runs commands on the keys of a bucket: in order for each key, and the keys side by side.

use std::collections::HashMap;

use bytes::Bytes;
use dynkv_http::port::{Guest, Memory};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::command::{Join, Keyed};
use crate::draft::Draft;
use crate::operation::Operation;
use crate::queues::Queues;
use crate::reply::{REPLY_BYTES_MAX, Reply, TRY_AGAIN, too_long};
use crate::store::{Key, time_left};

/// The keys of one connection that are read or written at a time.
pub(crate) const KEYS_AT_ONCE: usize = 100;

/// A connection has this much memory of its own for requests, and as much for replies. It gets no
/// more before its login.
pub(crate) const OWN_BYTES: usize = 32 * 1024;

/// The time and the memory of the commands that are answered together.
pub(crate) struct Allowance {
    pub(crate) deadline: Instant,
    /// The replies need memory of the gateway only beyond this weight.
    own_bytes: usize,
    /// The weight of the replies, and the memory for it.
    held: Mutex<(usize, Vec<Memory>)>,
}

impl Allowance {
    pub(crate) fn new(deadline: Instant, own_bytes: usize) -> Allowance {
        Allowance { deadline, own_bytes, held: Mutex::default() }
    }
}

/// A bucket that a connection may use.
pub(crate) struct Keyspace<'a> {
    pub(crate) guest: &'a Guest,
    pub(crate) bucket: &'a str,
    pub(crate) may_write: bool,
    pub(crate) queues: &'a Queues,
    pub(crate) allowance: &'a Allowance,
}

impl Keyspace<'_> {
    pub(crate) fn key<'a>(&'a self, name: &'a Bytes) -> Key<'a> {
        Key::new(self.guest.client(), self.bucket, name, self.allowance.deadline)
    }

    /// Counts a part of the replies against the memory of the gateway. It does not wait for memory,
    /// because the bytes have arrived already.
    pub(crate) fn hold(&self, weight: usize) -> Result<(), Reply> {
        let mut held = self.allowance.held.lock();
        if held.0 + weight > REPLY_BYTES_MAX {
            return Err(too_long());
        }
        if held.0 + weight > self.allowance.own_bytes {
            held.1
                .push(self.guest.reserve_now(weight).map_err(|why| Reply::Error(TRY_AGAIN, why))?);
        }
        held.0 += weight;
        Ok(())
    }

    /// Returns a reply for each command.
    pub(crate) async fn run(&self, mut commands: Vec<Keyed>) -> Vec<Reply> {
        // Most requests are one command with one key, which need not be grouped with others.
        if let [Keyed { operations, join }] = &mut commands[..]
            && operations.len() == 1
        {
            let (key, operation) = operations.remove(0);
            let writes = operation.writes();
            let replies = self.run_key(&key, vec![operation]).await;
            return vec![replies.map_or_else(|error| error, |it| joined(it, writes, *join))];
        }
        // Boxed, so that an idle connection does not keep the room for it.
        Box::pin(self.run_by_key(commands)).await
    }

    async fn run_by_key(&self, commands: Vec<Keyed>) -> Vec<Reply> {
        // For each key, its operations and their places among all operations.
        let mut by_key: HashMap<Bytes, (Vec<Operation>, Vec<usize>)> = HashMap::new();
        let (mut shapes, mut replies) = (Vec::new(), Vec::new());
        for command in commands {
            shapes.push((command.operations.len(), command.writes(), command.join));
            for (key, operation) in command.operations {
                let (operations, places) = by_key.entry(key).or_default();
                operations.push(operation);
                places.push(replies.len());
                replies.push(Reply::Nil);
            }
        }
        let run = |(key, (operations, places)): (Bytes, (_, Vec<usize>))| async move {
            let replies = self.run_key(&key, operations).await;
            replies.unwrap_or_else(|error| vec![error; places.len()]).into_iter().zip(places)
        };
        let mut ended = stream::iter(by_key).map(run).buffer_unordered(KEYS_AT_ONCE);
        while let Some(of_key) = ended.next().await {
            of_key.for_each(|(reply, place)| replies[place] = reply);
        }
        let mut replies = replies.into_iter();
        let reply =
            |(count, writes, join)| joined(replies.by_ref().take(count).collect(), writes, join);
        shapes.into_iter().map(reply).collect()
    }

    pub(crate) async fn run_one(&self, command: Keyed) -> Result<Reply, Reply> {
        let reply = self.run(vec![command]).await.remove(0);
        if reply.code().is_none() { Ok(reply) } else { Err(reply) }
    }

    async fn run_key(&self, name: &Bytes, operations: Vec<Operation>) -> Result<Vec<Reply>, Reply> {
        time_left(self.allowance.deadline)?;
        let (key, weight) = (self.key(name), |all: &[Reply]| all.iter().map(Reply::weight).sum());
        if operations.iter().any(Operation::writes) {
            let replies = self.queues.run(&key, operations, self.guest.peer()).await?.replies;
            self.hold(weight(&replies)).map_err(|error| error.after("the command has run"))?;
            return Ok(replies);
        }
        let found = key.read().await?;
        let replies = Draft::new(&found, key.rules(&found)).run(&operations);
        self.hold(weight(&replies))?;
        if self.may_write && found.is_untidy(found.expires_ms) {
            // Every plan tidies such a key. If that fails, the next read tries again.
            drop(self.queues.run(&key, operations, self.guest.peer()).await);
        }
        Ok(replies)
    }
}

/// The reply to a command. An error never hides that other keys have changed.
fn joined(mut replies: Vec<Reply>, writes: bool, join: Join) -> Reply {
    let Some(at) = replies.iter().position(|it| it.code().is_some()) else { return join(replies) };
    let error = replies.swap_remove(at);
    match writes && replies.iter().any(Reply::may_be_done) {
        true => error.after("some of the keys may have changed"),
        false => error,
    }
}
