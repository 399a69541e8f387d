//! What a connection may reach, and how the commands that name keys run there.

use std::sync::Arc;

use dynkv_client::net::Right;
use dynkv_http::port::{Answer, Guest};
use tokio::time::Instant;

use crate::buckets;
use crate::command::{Command, Keyed, Scripting};
use crate::keyspace::{Allowance, Keyspace};
use crate::reply::{REPLY_BYTES_MAX, Reply, TRY_AGAIN, UNKNOWN};
use crate::session::{COMMAND_TIME, Redis};
use crate::store::now_ms;

/// The login and the bucket of a connection. They change only while no command runs.
#[derive(Clone)]
pub(crate) struct Scope {
    pub(crate) port: Arc<Redis>,
    pub(crate) guest: Guest,
    pub(crate) bucket: String,
}

/// Commands that are answered together, until their replies are counted.
pub(crate) struct Batch {
    begun: Instant,
    writes: Vec<bool>,
    is_multi: bool,
    is_script: bool,
    /// Whether the replies need no request to a node.
    pub(crate) is_quick: bool,
}

impl Batch {
    pub(crate) fn of(commands: &[Command], is_multi: bool) -> Batch {
        Batch {
            begun: Instant::now(),
            writes: commands.iter().map(Command::writes).collect(),
            is_multi,
            is_script: commands.first().is_some_and(Command::is_script),
            is_quick: !is_multi && matches!(commands, [Command::Answer(_) | Command::Ping(_)]),
        }
    }

    /// Counts the replies in the metrics, and joins those of a `MULTI`.
    pub(crate) fn finish(self, replies: Vec<Reply>, guest: &Guest) -> Vec<Reply> {
        for (reply, writes) in replies.iter().zip(&self.writes) {
            let answer = match reply.code() {
                None if self.is_quick => continue,
                None => Answer::Ok,
                Some(TRY_AGAIN | UNKNOWN) => Answer::Failed,
                Some(_) => Answer::Refused,
            };
            guest.count(*writes, answer, self.begun.elapsed());
        }
        if !self.is_multi {
            return if self.is_script {
                replies.into_iter().map(loudly).collect()
            } else {
                replies
            };
        }
        // A library that sees `TRYAGAIN` may repeat the whole `MULTI`.
        let has_written =
            replies.iter().zip(self.writes).any(|(it, writes)| writes && it.may_be_done());
        let marked = replies.into_iter().map(|reply| match reply.code() {
            Some(TRY_AGAIN) if has_written => reply.after("only a part of the MULTI has run"),
            _ => reply,
        });
        vec![Reply::Array(marked.collect())]
    }
}

/// After any usual error of a script, django-redis goes on with `GET` and `SET`, and loses
/// increments. It raises only for this word, and if its connection ends.
fn loudly(reply: Reply) -> Reply {
    match reply {
        Reply::Error(TRY_AGAIN, text) => Reply::Error("LOADING", text),
        Reply::Error(UNKNOWN, _) => Reply::Hangup,
        other => other,
    }
}

impl Scope {
    /// So many of the bucket's largest values fit into one reply.
    pub(crate) fn values_in_reply(&self) -> usize {
        let bytes = self.guest.client().view().buckets().get(&self.bucket).value_bytes_max;
        REPLY_BYTES_MAX / bytes.max(1) as usize
    }

    pub(crate) async fn prepare(&self, command: Scripting) -> Command {
        if let Err(denied) = self.guest.check(Right::Write(&self.bucket)) {
            return Command::Answer(denied.into());
        }
        let now_ms = now_ms(self.guest.client());
        let prepared = self.port.scripts.prepare(command, now_ms, Instant::now() + COMMAND_TIME);
        prepared.await.unwrap_or_else(Command::Answer)
    }

    /// Runs commands that name keys, or whose reply is known. They share the read and the write of
    /// each key.
    pub(crate) async fn run(&self, commands: Vec<Command>, allowance: &Allowance) -> Vec<Reply> {
        let mut known = Vec::with_capacity(commands.len());
        let mut keyed = Vec::new();
        for command in commands {
            known.push(match command {
                Command::Answer(reply) => Some(reply),
                Command::Keyed(command) => {
                    keyed.push(command);
                    None
                }
                _ => unreachable!("the session runs all other commands"),
            });
        }
        let replies = match keyed.len() {
            0 => Vec::new(),
            count => match self.open(keyed.iter().any(Keyed::writes), allowance).await {
                Ok(keyspace) => keyspace.run(keyed).await,
                Err(error) => vec![error; count],
            },
        };
        let mut replies = replies.into_iter();
        let mut next = || replies.next().expect("a reply for each command");
        known.into_iter().map(|reply| reply.unwrap_or_else(&mut next)).collect()
    }

    /// The only way to the keys, so that no command passes by the rights.
    pub(crate) async fn open<'a>(
        &'a self,
        writes: bool,
        allowance: &'a Allowance,
    ) -> Result<Keyspace<'a>, Reply> {
        let Scope { guest, bucket, port } = self;
        guest.check(Right::Read(bucket))?;
        let may_write = match guest.check(Right::Write(bucket)) {
            Err(denied) if writes => return Err(denied.into()),
            checked => checked.is_ok(),
        };
        buckets::check(guest.client(), bucket, allowance.deadline).await?;
        Ok(Keyspace { guest, bucket, may_write, queues: &port.queues, allowance })
    }
}
