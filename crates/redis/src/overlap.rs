//! The commands of one connection that run at the same time, because they name different keys.
//!
//! Invariant: a command begins only after the earlier ones have ended that name one of its keys,
//! unless both only read. Replies leave in the order of their commands. So a `GET` behind a `DEL`
//! of its key never finds the old value.

use std::collections::VecDeque;

use bytes::Bytes;
use dynkv_http::port::{Guest, Memory};
use futures_util::future::{BoxFuture, Shared, join_all};
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::oneshot;

use crate::command::Command;
use crate::keyspace::{Allowance, OWN_BYTES};
use crate::reply::Reply;

/// The operations that may run at a time.
pub(crate) const OPERATIONS_MAX: usize = 64;

/// The replies that may wait for their turn. Most of a `MULTI`'s replies need no operation.
const REPLIES_MAX: usize = 4 * OPERATIONS_MAX;

/// The memory for a reply that a command has of its own, beside other commands.
pub(crate) const OWN_REPLY_BYTES: usize = 1024;

/// Replies, and their memory.
pub(crate) type Answered = (Vec<Reply>, Allowance);

/// What a running command, or `MULTI`, occupies.
pub(crate) struct Claim {
    /// The key of each operation.
    keys: Vec<Bytes>,
    writes: bool,
    weight: usize,
    memory: Option<Memory>,
}

impl Claim {
    /// `None` if these commands must run alone: they are large, or concern more than some keys.
    pub(crate) fn of(commands: &[Command], weight: usize, operations_max: usize) -> Option<Claim> {
        let mut keys = Vec::new();
        for command in commands {
            match command {
                Command::Answer(_) => {}
                Command::Keyed(keyed) => keys.extend(keyed.operations.iter().map(|it| &it.0)),
                _ => return None,
            }
        }
        let is_small = keys.len() <= operations_max && weight <= OWN_BYTES;
        let writes = commands.iter().any(Command::writes);
        is_small.then(|| Claim {
            keys: keys.into_iter().cloned().collect(),
            writes,
            weight,
            memory: None,
        })
    }

    fn collides_with(&self, other: &Claim) -> bool {
        (self.writes || other.writes) && self.keys.iter().any(|key| other.keys.contains(key))
    }
}

#[derive(Default)]
pub(crate) struct Running {
    answers: FuturesOrdered<BoxFuture<'static, Answered>>,
    /// In the order of `answers`, each with a future that ends together with its command.
    claims: VecDeque<(Claim, Shared<oneshot::Receiver<()>>)>,
}

impl Running {
    pub(crate) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Whether there is room for a command with this claim. If so, the claim has got its memory.
    pub(crate) fn admits(&self, claim: &mut Claim, operations_max: usize, guest: &Guest) -> bool {
        let all = || self.claims.iter().map(|(it, _)| it).chain([&*claim]);
        let operations: usize = all().map(|it| it.keys.len()).sum();
        if self.claims.len() >= REPLIES_MAX || operations > operations_max {
            return false;
        }
        if all().map(|it| it.weight).sum::<usize>() <= OWN_BYTES {
            return true;
        }
        claim.memory = guest.reserve_now(claim.weight).ok();
        claim.memory.is_some()
    }

    /// Runs `answer` after the earlier commands of its keys. Other commands pass it meanwhile.
    pub(crate) fn start(
        &mut self,
        claim: Claim,
        answer: impl Future<Output = Answered> + Send + 'static,
    ) {
        let earlier = self.claims.iter().filter(|(other, _)| other.collides_with(&claim));
        let earlier = join_all(earlier.map(|(_, ended)| ended.clone()));
        let (running, ended) = oneshot::channel();
        self.claims.push_back((claim, ended.shared()));
        self.answers.push_back(Box::pin(async move {
            let _running = running;
            earlier.await;
            answer.await
        }));
    }

    /// The answer to the oldest command; `None` if none runs. Only this call lets commands proceed.
    pub(crate) async fn next(&mut self) -> Option<Answered> {
        let answered = self.answers.next().await;
        self.claims.pop_front();
        answered
    }
}
