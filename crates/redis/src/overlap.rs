//! The commands of one connection that run at the same time, because they name different keys.
//!
//! Invariant: two commands that name the same key never run together, and replies leave in the
//! order of their commands. So a `GET` behind a `DEL` of its key waits for the reply to the `DEL`,
//! and all later commands wait behind it.

use std::collections::VecDeque;

use bytes::Bytes;
use dynkv_http::port::{Guest, Memory};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;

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
        is_small.then(|| Claim { keys: keys.into_iter().cloned().collect(), weight, memory: None })
    }
}

#[derive(Default)]
pub(crate) struct Running {
    answers: FuturesOrdered<BoxFuture<'static, Answered>>,
    /// In the order of `answers`.
    claims: VecDeque<Claim>,
}

impl Running {
    pub(crate) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Whether a command with this claim may start now. If so, the claim has got its memory.
    pub(crate) fn admits(&self, claim: &mut Claim, operations_max: usize, guest: &Guest) -> bool {
        let keys = || self.claims.iter().flat_map(|it| &it.keys);
        if self.claims.len() >= REPLIES_MAX
            || keys().count() + claim.keys.len() > operations_max
            || keys().any(|key| claim.keys.contains(key))
        {
            return false;
        }
        if self.claims.iter().map(|it| it.weight).sum::<usize>() + claim.weight <= OWN_BYTES {
            return true;
        }
        claim.memory = guest.reserve_now(claim.weight).ok();
        claim.memory.is_some()
    }

    pub(crate) fn start(&mut self, claim: Claim, answer: BoxFuture<'static, Answered>) {
        self.claims.push_back(claim);
        self.answers.push_back(answer);
    }

    /// The answer to the oldest command; `None` if none runs. Only this call lets commands proceed.
    pub(crate) async fn next(&mut self) -> Option<Answered> {
        let answered = self.answers.next().await;
        self.claims.pop_front();
        answered
    }
}
