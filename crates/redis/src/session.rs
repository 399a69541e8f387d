//! One connection: its requests in order, its login, and its `MULTI`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dynkv_client::net::Right;
use dynkv_client::proto::{VALUE_BYTES_MAX, check_bucket_name};
use dynkv_http::port::{Answer, Connection, Denied, Guest, Memory, Protocol};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::buckets::Buckets;
use crate::command::{Command, Keyed, Login, parse};
use crate::keyspace::{Allowance, Keyspace, OWN_BYTES};
use crate::queues::Queues;
use crate::reply::{OK, REPLY_BYTES_MAX, Reply, TRY_AGAIN, UNKNOWN, WORD_BYTES, bulk, error};
use crate::request::{Reader, Request, weight_of};
use crate::scan::Cursors;

/// The bucket of a client that names no user.
const DEFAULT_BUCKET: &str = "redis";

/// Each command is answered within 4 s, because redis-py gives up after 5 s.
const COMMAND_TIME: Duration = Duration::from_millis(3800);

/// The limit for a request, and for all requests of a `MULTI`.
const REQUEST_BYTES_MAX: usize = VALUE_BYTES_MAX as usize + 1024 * 1024;

/// So many reads of a pipeline may overlap.
const READS_MAX: usize = 16;

/// The protocol of Redis, for [`Listener::bind_port`](dynkv_http::Listener::bind_port).
#[derive(Debug, Default)]
pub struct Redis {
    buckets: Buckets,
    queues: Queues,
    cursors: Mutex<Cursors>,
}

impl Protocol for Redis {
    fn serve(self: Arc<Self>, connection: Connection, guest: Guest) -> BoxFuture<'static, ()> {
        let session = Session {
            port: self,
            guest,
            user: DEFAULT_BUCKET.into(),
            database: 0,
            bucket: DEFAULT_BUCKET.into(),
            is_resp3: false,
            multi: None,
        };
        // An error means that the client has left, or that the listener closes the connection.
        Box::pin(async { drop(session.serve(connection).await) })
    }

    fn needs_tls(&self) -> &'static str {
        "-ERR this port needs TLS: write rediss:// instead of redis://, or give redis-cli --tls\r\n"
    }

    fn is_full(&self) -> &'static str {
        // Libraries recognise these very words.
        "-ERR max number of clients reached\r\n"
    }
}

impl From<Denied> for Reply {
    fn from(denied: Denied) -> Reply {
        match denied {
            Denied::Forbidden(why) => Reply::Error("NOPERM", why),
            Denied::Unauthenticated(why) => {
                let advice = "Give a token of `dyn cert token` as the password";
                Reply::Error("NOAUTH", format!("Authentication required: {why}. {advice}"))
            }
        }
    }
}

struct Session {
    port: Arc<Redis>,
    guest: Guest,
    user: String,
    database: i64,
    bucket: String,
    is_resp3: bool,
    multi: Option<Multi>,
}

#[derive(Default)]
struct Multi {
    commands: Vec<Command>,
    weight: usize,
    is_aborted: bool,
}

impl Session {
    async fn serve(mut self, mut connection: Connection) -> io::Result<()> {
        let (mut reader, mut reserved) = (Reader::default(), Reserved::default());
        // The reads that have arrived together, and the replies that wait for further ones.
        let (mut reads, mut out) = (Vec::new(), BytesMut::new());
        loop {
            let access = self.guest.check(Right::Connect);
            let queued = self.multi.as_ref().map_or(0, |multi| multi.weight);
            let limit = if access.is_ok() { REQUEST_BYTES_MAX } else { OWN_BYTES };
            let Some(mut request) = reader.next(limit) else {
                self.answer(std::mem::take(&mut reads), &mut out, &mut connection).await?;
                connection.send(&std::mem::take(&mut out)).await?;
                // The start of an `EXEC` must not be refused.
                let begun = reader.weight().saturating_sub(2 * WORD_BYTES);
                if !reserved.fit(queued + begun, &self.guest).await {
                    reader.skip(Request::NoMemory);
                }
                let is_idle = reader.is_between_requests() && reserved.parts.is_empty();
                connection.receive(&mut reader.input, is_idle, &self.guest).await?;
                continue;
            };
            let (weight, ends_multi) = match &request {
                // It needs no memory, because a refusal would leave the `MULTI` open.
                Request::Words(words) if is_any(&words[0], ["exec", "discard"]) => (0, true),
                Request::Words(words) => (weight_of(words), false),
                _ => (0, false),
            };
            if !reserved.fit(queued + weight, &self.guest).await {
                request = Request::NoMemory;
            }
            let (command, is_last) = admit(request, access);
            self.multi.take_if(|_| ends_multi && command.is_err());
            let command = self.queue(command, weight);
            let is_read =
                matches!(&command, Command::Keyed(it) if it.operations.len() == 1 && !it.writes());
            let overlaps = is_read && weight <= OWN_BYTES / READS_MAX;
            if !overlaps || !reads.is_empty() && reads.len() >= self.reads_max() {
                self.answer(std::mem::take(&mut reads), &mut out, &mut connection).await?;
            }
            match overlaps {
                true => reads.push(command),
                false => self.answer(vec![command], &mut out, &mut connection).await?,
            }
            if is_last {
                connection.send(&out).await?;
                return connection.close().await;
            }
        }
    }

    /// Reads that overlap share the limit of one reply.
    fn reads_max(&self) -> usize {
        let bytes = self.guest.client().view().buckets().get(&self.bucket).value_bytes_max;
        READS_MAX.min(REPLY_BYTES_MAX / 2 / bytes.max(1) as usize)
    }

    /// Adds a command to an open `MULTI`. Returns the command that is to run now.
    fn queue(&mut self, command: Result<Command, Reply>, weight: usize) -> Command {
        let Some(multi) = &mut self.multi else { return command.unwrap_or_else(Command::Answer) };
        let refusal = match command {
            Ok(now @ (Command::Multi | Command::Exec | Command::Discard | Command::Quit)) => {
                return now;
            }
            Ok(Command::Auth(_) | Command::Hello { .. }) => error("a MULTI cannot log in"),
            Ok(_) if multi.weight + weight > REQUEST_BYTES_MAX => too_large(),
            Ok(command) => {
                multi.commands.push(command);
                multi.weight += weight;
                return Command::Answer(Reply::Status("QUEUED"));
            }
            Err(refusal) => refusal,
        };
        *multi = Multi { is_aborted: true, ..Multi::default() };
        Command::Answer(refusal)
    }

    /// Runs one command, or reads that may overlap.
    async fn answer(
        &mut self,
        mut commands: Vec<Command>,
        out: &mut BytesMut,
        connection: &mut Connection,
    ) -> io::Result<()> {
        let Some(first) = commands.first() else { return Ok(()) };
        let (begun, is_quick) = (Instant::now(), matches!(first, Command::Answer(_)));
        let is_exec = matches!(first, Command::Exec);
        let multi = self.multi.take_if(|multi| is_exec && !multi.is_aborted);
        let is_multi = multi.map(|multi| commands = multi.commands).is_some();
        let (allowance, writes) = (
            Allowance::until(begun + COMMAND_TIME),
            Vec::from_iter(commands.iter().map(Command::writes)),
        );
        let mut replies = self.run(commands, &allowance).await;
        for (reply, writes) in replies.iter().zip(&writes) {
            let answer = match reply.code() {
                None if is_quick => continue,
                None => Answer::Ok,
                Some(TRY_AGAIN | UNKNOWN) => Answer::Failed,
                Some(_) => Answer::Refused,
            };
            self.guest.count(*writes, answer, begun.elapsed());
        }
        if is_multi {
            // A library that sees `TRYAGAIN` may repeat the whole `MULTI`.
            let has_written =
                replies.iter().zip(writes).any(|(it, writes)| writes && it.may_be_done());
            let marked = replies.into_iter().map(|reply| match reply.code() {
                Some(TRY_AGAIN) if has_written => reply.after("only a part of the MULTI has run"),
                _ => reply,
            });
            replies = vec![Reply::Array(marked.collect())];
        }
        replies.into_iter().for_each(|reply| reply.encode(self.is_resp3, out));
        if !is_quick || out.len() > OWN_BYTES {
            connection.send(&std::mem::take(out)).await?;
        }
        Ok(())
    }

    /// Runs commands in order. Neighbours that name keys share the read and the write of each key.
    async fn run(&mut self, commands: Vec<Command>, allowance: &Allowance) -> Vec<Reply> {
        let (mut replies, mut keyed) = (Vec::with_capacity(commands.len()), Vec::new());
        for command in commands {
            let reply = match command {
                Command::Answer(reply) => reply,
                Command::Keyed(command) => {
                    keyed.push((replies.len(), command));
                    Reply::Nil
                }
                other => {
                    self.run_keyed(std::mem::take(&mut keyed), &mut replies, allowance).await;
                    // Boxed, so that an idle connection does not keep the room for it.
                    Box::pin(self.run_other(other, allowance)).await.unwrap_or_else(|error| error)
                }
            };
            replies.push(reply);
        }
        self.run_keyed(keyed, &mut replies, allowance).await;
        replies
    }

    /// Puts the reply to each command into its place.
    async fn run_keyed(
        &self,
        keyed: Vec<(usize, Keyed)>,
        all: &mut [Reply],
        allowance: &Allowance,
    ) {
        if keyed.is_empty() {
            return;
        }
        let (places, commands): (Vec<_>, Vec<_>) = keyed.into_iter().unzip();
        let replies = match self.open(commands.iter().any(Keyed::writes), allowance).await {
            Ok(keyspace) => keyspace.run(commands).await,
            Err(error) => vec![error; places.len()],
        };
        places.into_iter().zip(replies).for_each(|(place, reply)| all[place] = reply);
    }

    async fn run_other(&mut self, command: Command, allowance: &Allowance) -> Result<Reply, Reply> {
        let writes = command.writes();
        let open = || self.open(writes, allowance);
        match command {
            Command::Answer(reply) => Ok(reply),
            Command::Keyed(command) => open().await?.run_one(command).await,
            Command::Rename(from, to) => open().await?.rename(&from, &to).await,
            Command::Scan(scan) => open().await?.scan(&self.port.cursors, scan).await,
            Command::Keys(pattern) => open().await?.keys(&pattern).await,
            Command::Flush => open().await?.flush(&self.port.cursors).await,
            Command::Select(database) => {
                (self.bucket, self.database) = (bucket_of(&self.user, database)?, database);
                Ok(OK)
            }
            Command::Auth(login) => self.log_in(login),
            Command::Hello { is_resp3, login } => {
                login.map(|login| self.log_in(login)).transpose()?;
                self.guest.check(Right::Connect)?;
                self.is_resp3 = is_resp3.unwrap_or(self.is_resp3);
                Ok(greeting(self.is_resp3))
            }
            Command::Multi if self.multi.is_some() => Err(error("MULTI calls can not be nested")),
            Command::Multi => {
                self.multi = Some(Multi::default());
                Ok(OK)
            }
            Command::Exec => {
                self.multi.take().ok_or_else(|| error("EXEC without MULTI"))?;
                let text = "Transaction discarded because of previous errors.";
                Err(Reply::Error("EXECABORT", text.into()))
            }
            Command::Discard => {
                self.multi.take().map(|_| OK).ok_or_else(|| error("DISCARD without MULTI"))
            }
            Command::Quit => Ok(OK),
        }
    }

    /// The only way to the keys, so that no command passes by the rights.
    async fn open<'a>(
        &'a self,
        writes: bool,
        allowance: &'a Allowance,
    ) -> Result<Keyspace<'a>, Reply> {
        let Session { guest, bucket, port, .. } = self;
        guest.check(Right::Read(bucket))?;
        let may_write = match guest.check(Right::Write(bucket)) {
            Err(denied) if writes => return Err(denied.into()),
            checked => checked.is_ok(),
        };
        port.buckets.check(guest, bucket, allowance.deadline).await?;
        Ok(Keyspace { guest, bucket, may_write, queues: &port.queues, allowance })
    }

    fn log_in(&mut self, Login { user, password }: Login) -> Result<Reply, Reply> {
        let text = |word: Bytes| String::from_utf8_lossy(&word).into_owned();
        let user = user.map_or(DEFAULT_BUCKET.into(), text);
        let bucket = bucket_of(&user, self.database)?;
        // The holder of a certificate needs no token to name a bucket.
        if !password.is_empty() {
            self.guest
                .log_in(text(password).trim())
                .map_err(|why| Reply::Error("WRONGPASS", why))?;
        }
        self.guest.check(Right::Connect)?;
        (self.user, self.bucket) = (user, bucket);
        Ok(OK)
    }
}

/// The memory that a connection has taken from the gateway for its requests.
#[derive(Default)]
struct Reserved {
    bytes: usize,
    /// Each with the bytes of the parts before it.
    parts: Vec<(usize, Memory)>,
}

impl Reserved {
    /// Returns whether requests of this weight have their memory.
    async fn fit(&mut self, weight: usize, guest: &Guest) -> bool {
        let needed = weight.saturating_sub(OWN_BYTES).next_multiple_of(OWN_BYTES);
        // A part is given back only if the others suffice, so that fewer bytes always fit.
        while let Some((before, _)) = self.parts.pop_if(|(before, _)| *before >= needed) {
            self.bytes = before;
        }
        if needed > self.bytes {
            let Ok(part) = guest.reserve(needed - self.bytes).await else { return false };
            self.parts.push((std::mem::replace(&mut self.bytes, needed), part));
        }
        true
    }
}

/// The command of a request, and whether the connection ends after its reply.
fn admit(request: Request, access: Result<(), Denied>) -> (Result<Command, Reply>, bool) {
    let command = match request {
        Request::Malformed(why) => return (Err(error(format!("Protocol error: {why}"))), true),
        // A web page can make a browser send commands to this machine, in the body of a request.
        Request::Words(words) if is_any(&words[0], ["post", "host:"]) => {
            return (Err(error("this port speaks the protocol of Redis, not HTTP")), true);
        }
        Request::Words(words) => parse(&words),
        Request::TooLarge => Err(too_large()),
        Request::NoMemory => {
            Err(Reply::Error(TRY_AGAIN, "the gateway has no memory left for this request".into()))
        }
    };
    match command {
        Ok(Command::Quit) => (command, true),
        Ok(Command::Auth(_) | Command::Hello { .. }) => (command, false),
        _ => (access.map_err(Reply::from).and(command), false),
    }
}

fn is_any(word: &[u8], names: [&str; 2]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

fn too_large() -> Reply {
    let mib = REQUEST_BYTES_MAX >> 20;
    error(format!("a command or a MULTI can have {mib} MiB: send less at a time"))
}

fn bucket_of(user: &str, database: i64) -> Result<String, Reply> {
    let bucket = if database == 0 { user.into() } else { format!("{user}-{database}") };
    // The message leaves out the name, which may be a token in the wrong place.
    let text = "the user is not the name of a bucket: write rediss://BUCKET:TOKEN@HOST:PORT";
    check_bucket_name(&bucket).map(|()| bucket).map_err(|_| error(text))
}

fn greeting(is_resp3: bool) -> Reply {
    let entries = [
        ("server", bulk("redis")),
        ("version", bulk("7.0.0")),
        ("proto", Reply::Integer(2 + i64::from(is_resp3))),
        ("id", Reply::Integer(1)),
        ("mode", bulk("standalone")),
        ("role", bulk("master")),
        ("modules", Reply::Array(Vec::new())),
    ];
    Reply::Map(entries.into_iter().flat_map(|(name, value)| [bulk(name), value]).collect())
}
