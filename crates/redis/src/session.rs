//! One connection: its requests in order, its login, and its `MULTI`.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use dynkv_client::net::Right;
use dynkv_client::proto::{VALUE_BYTES_MAX, check_bucket_name};
use dynkv_http::port::{Connection, Denied, Guest, Memory, Protocol};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::command::{Command, DATABASES, Login, parse};
use crate::flush::{Flushes, flush};
use crate::health::Health;
use crate::keyspace::{Allowance, OWN_BYTES};
use crate::overlap::{Answered, Claim, OPERATIONS_MAX, OWN_REPLY_BYTES, Running};
use crate::queues::Queues;
use crate::refusals::{Names, Refusals};
use crate::reply::{
    OK, QUEUED, Reply, TRY_AGAIN, WORD_BYTES, beyond_limit, bulk, error, time, unsupported,
};
use crate::request::{Reader, Request, weight_of};
use crate::scan::Cursors;
use crate::scope::{Batch, Scope};
use crate::script::cache::Scripts;
use crate::store::now_ms;

/// The bucket of a client that names no user.
const DEFAULT_BUCKET: &str = "redis";

/// Each command is answered within 4 s, because redis-py gives up after 5 s.
pub(crate) const COMMAND_TIME: Duration = Duration::from_millis(3800);

/// The limit for a request, and for all requests of a `MULTI`.
const REQUEST_BYTES_MAX: usize = VALUE_BYTES_MAX as usize + 1024 * 1024;

/// Stands for the name of a request that was skipped.
const UNREAD_NAME: Bytes = Bytes::from_static(b"(unread)");

/// So many reads of a pipeline may overlap.
const READS_MAX: usize = 16;

/// The protocol of Redis, for [`Listener::bind_port`](dynkv_http::Listener::bind_port).
#[derive(Debug, Default)]
pub struct Redis {
    pub(crate) queues: Queues,
    cursors: Mutex<Cursors>,
    pub(crate) flushes: Flushes,
    overlaps: bool,
    health: Health,
    pub(crate) scripts: Scripts,
    pub(crate) refusals: Refusals,
}

impl Redis {
    /// Lets the commands of one connection run at the same time if they name different keys. Its
    /// writes then no longer take effect in their order, except for those of one key.
    #[must_use]
    pub fn overlap(self, overlaps: bool) -> Redis {
        Redis { overlaps, ..self }
    }
}

impl Protocol for Redis {
    fn serve(self: Arc<Self>, connection: Connection, guest: Guest) -> BoxFuture<'static, ()> {
        let user = default_user(&guest);
        let session = Session {
            scope: Arc::new(Scope { port: self, guest, bucket: user.clone() }),
            user,
            database: 0,
            is_resp3: false,
            multi: None,
            running: Running::default(),
            names: Names::default(),
            out: BytesMut::new(),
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

    fn is_private(&self) -> &'static str {
        if cfg!(target_os = "linux") {
            "-DENIED this port serves only the user that has started it: run the client as that user\r\n"
        } else {
            "-DENIED this port serves only the user that has started it, and only Linux tells the user of a connection: use dyn instead\r\n"
        }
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
    scope: Arc<Scope>,
    user: String,
    database: i64,
    is_resp3: bool,
    multi: Option<Multi>,
    /// Always empty unless the port [overlaps](Redis::overlap) commands.
    running: Running,
    names: Names,
    /// The replies that wait for further ones.
    out: BytesMut,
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
        // The reads that have arrived together.
        let mut reads = Vec::new();
        loop {
            let access = self.scope.guest.check(Right::Connect);
            let queued = self.multi.as_ref().map_or(0, |multi| multi.weight);
            let limit = if access.is_ok() { REQUEST_BYTES_MAX } else { OWN_BYTES };
            let Some(mut request) = reader.next(limit) else {
                self.answer(std::mem::take(&mut reads), false, &mut connection).await?;
                self.send(&mut connection).await?;
                // The start of an `EXEC` must not be refused.
                let begun = reader.weight().saturating_sub(2 * WORD_BYTES);
                if !reserved.fit(queued + begun, &self.scope.guest).await {
                    reader.skip(Request::NoMemory);
                }
                let is_idle = reader.is_between_requests() && reserved.parts.is_empty();
                self.receive(&mut reader.input, is_idle, &mut connection).await?;
                continue;
            };
            self.names.push(match &request {
                Request::Words(words) => words[0].clone(),
                _ => UNREAD_NAME,
            });
            let (weight, ends_multi) = match &request {
                // It needs no memory, because a refusal would leave the `MULTI` open.
                Request::Words(words) if is_any(&words[0], ["exec", "discard"]) => (0, true),
                Request::Words(words) => (weight_of(words), false),
                _ => (0, false),
            };
            if !reserved.fit(queued + weight, &self.scope.guest).await {
                request = Request::NoMemory;
            }
            let (mut command, is_last) = admit(request, access);
            if let Ok(Command::Scripting(scripting)) = command {
                // Boxed, so that an idle connection does not keep the room for it.
                command = Ok(Box::pin(self.scope.prepare(scripting)).await);
            }
            self.multi.take_if(|_| ends_multi && command.is_err());
            let command = self.queue(command, weight);
            let is_read =
                matches!(&command, Command::Keyed(it) if it.operations.len() == 1 && !it.writes());
            let joins = is_read && weight <= OWN_BYTES / READS_MAX && !self.scope.port.overlaps;
            if !joins || !reads.is_empty() && reads.len() >= self.reads_max() {
                self.answer(std::mem::take(&mut reads), false, &mut connection).await?;
            }
            match joins {
                true => reads.push(command),
                false => self.begin(command, weight, &mut connection).await?,
            }
            if is_last {
                self.finish_running(&mut connection).await?;
                return connection.close().await;
            }
        }
    }

    /// Reads that overlap share the limit of one reply.
    fn reads_max(&self) -> usize {
        READS_MAX.min(self.scope.values_in_reply() / 2)
    }

    /// Waits for further input, or answers running commands.
    async fn receive(
        &mut self,
        input: &mut BytesMut,
        is_idle: bool,
        connection: &mut Connection,
    ) -> io::Result<()> {
        let is_idle = is_idle && self.running.is_empty();
        let received = tokio::select! {
            biased;
            Some(answered) = self.running.next() => return self.pass_on(answered, connection).await,
            received = connection.receive(input, is_idle, &self.scope.guest) => received,
        };
        if received.is_err() && !self.running.is_empty() {
            // A gateway that stops answers the commands that have arrived, also meanwhile.
            return self.finish_running(connection).await;
        }
        received
    }

    /// Sends an answer, together with those behind it that are ready.
    async fn pass_on(&mut self, first: Answered, connection: &mut Connection) -> io::Result<()> {
        let further = std::iter::from_fn(|| self.running.next().now_or_never()?);
        let (replies, _memory): (Vec<_>, Vec<_>) = [first].into_iter().chain(further).unzip();
        self.add_replies(replies.into_iter().flatten(), connection).await?;
        self.send(connection).await
    }

    async fn finish_running(&mut self, connection: &mut Connection) -> io::Result<()> {
        while let Some(answered) = self.running.next().await {
            self.pass_on(answered, connection).await?;
        }
        self.send(connection).await
    }

    async fn add_replies(
        &mut self,
        replies: impl IntoIterator<Item = Reply>,
        connection: &mut Connection,
    ) -> io::Result<()> {
        for reply in replies {
            let reply = self.names.answer(reply, &self.scope);
            if reply == Reply::Hangup {
                self.send(connection).await?;
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            reply.encode(self.is_resp3, &mut self.out);
        }
        Ok(())
    }

    async fn send(&mut self, connection: &mut Connection) -> io::Result<()> {
        connection.send_to(&self.scope.guest, &std::mem::take(&mut self.out)).await
    }

    /// Adds a command to an open `MULTI`. Returns the command that is to run now.
    fn queue(&mut self, command: Result<Command, Reply>, weight: usize) -> Command {
        let Some(multi) = &mut self.multi else { return command.unwrap_or_else(Command::Answer) };
        let refusal = match command {
            Ok(now @ (Command::Multi | Command::Exec | Command::Discard | Command::Quit)) => {
                return now;
            }
            Ok(Command::Auth(_) | Command::Hello { .. }) => unsupported("a MULTI cannot log in"),
            Ok(_) if multi.weight + weight > REQUEST_BYTES_MAX => too_large(),
            Ok(command) => {
                // These must not come between the commands of a key, which share one write.
                multi.commands.push(match command {
                    Command::Ping(reply) => Command::Answer(reply),
                    Command::Time => Command::Answer(time(now_ms(self.scope.guest.client()))),
                    other => other,
                });
                multi.weight += weight;
                return Command::Answer(QUEUED);
            }
            Err(refusal) => refusal,
        };
        *multi = Multi { is_aborted: true, ..Multi::default() };
        Command::Answer(refusal)
    }

    /// Lets a command run beside the others if it may, and otherwise answers it after them.
    async fn begin(
        &mut self,
        command: Command,
        weight: usize,
        connection: &mut Connection,
    ) -> io::Result<()> {
        let overlaps = self.scope.port.overlaps;
        let multi = self.multi.take_if(|it| matches!(command, Command::Exec) && !it.is_aborted);
        let is_multi = multi.is_some();
        let (commands, weight) = match (multi, command) {
            (Some(multi), _) => (multi.commands, multi.weight),
            (None, Command::Multi) if overlaps && self.multi.is_none() => {
                self.multi = Some(Multi::default());
                (vec![Command::Answer(OK)], 0)
            }
            (None, command) => (vec![command], weight),
        };
        // The operations share the limit of one reply.
        let most = if overlaps { OPERATIONS_MAX.min(self.scope.values_in_reply()) } else { 0 };
        let Some(mut claim) = overlaps.then(|| Claim::of(&commands, weight, most)).flatten() else {
            if !self.running.is_empty() {
                self.finish_running(connection).await?;
            }
            return self.answer(commands, is_multi, connection).await;
        };
        while !self.running.admits(&mut claim, most, &self.scope.guest)
            && let Some(answered) = self.running.next().await
        {
            self.pass_on(answered, connection).await?;
        }
        let own_bytes = if self.running.is_empty() { OWN_BYTES } else { OWN_REPLY_BYTES };
        let scope = self.scope.clone();
        let answer = async move {
            let batch = Batch::of(&commands, is_multi);
            let allowance = Allowance::new(Instant::now() + COMMAND_TIME, own_bytes);
            let replies = scope.run(commands, &allowance).await;
            (batch.finish(replies, &scope.guest), allowance)
        };
        self.running.start(claim, answer);
        Ok(())
    }

    /// Runs one command, a `MULTI`, or reads that have arrived together, and waits for the replies.
    async fn answer(
        &mut self,
        commands: Vec<Command>,
        is_multi: bool,
        connection: &mut Connection,
    ) -> io::Result<()> {
        if commands.is_empty() && !is_multi {
            return Ok(());
        }
        let batch = Batch::of(&commands, is_multi);
        let is_quick = batch.is_quick;
        let allowance = Allowance::new(Instant::now() + COMMAND_TIME, OWN_BYTES);
        let replies = self.run(commands, &allowance).await;
        let replies = batch.finish(replies, &self.scope.guest);
        self.add_replies(replies, connection).await?;
        if !is_quick || self.out.len() > OWN_BYTES {
            self.send(connection).await?;
        }
        Ok(())
    }

    /// Runs commands in order. Neighbours that name keys share the read and the write of each key.
    async fn run(&mut self, commands: Vec<Command>, allowance: &Allowance) -> Vec<Reply> {
        let (mut replies, mut neighbours) = (Vec::with_capacity(commands.len()), Vec::new());
        for command in commands {
            if matches!(command, Command::Answer(_) | Command::Keyed(_)) {
                neighbours.push(command);
                continue;
            }
            replies.extend(self.scope.run(std::mem::take(&mut neighbours), allowance).await);
            // Boxed, so that an idle connection does not keep the room for it.
            let reply = Box::pin(self.run_other(command, allowance)).await;
            replies.push(reply.unwrap_or_else(|error| error));
        }
        replies.extend(self.scope.run(neighbours, allowance).await);
        replies
    }

    async fn run_other(&mut self, command: Command, allowance: &Allowance) -> Result<Reply, Reply> {
        let (writes, Scope { port, guest, bucket }) = (command.writes(), &*self.scope);
        let open = || self.scope.open(writes, allowance);
        match command {
            Command::Answer(reply) => Ok(reply),
            Command::Ping(reply) => {
                guest.check(Right::Read(bucket))?;
                port.health.check(guest, bucket, allowance.deadline).await.and(Ok(reply))
            }
            Command::Time => Ok(time(now_ms(guest.client()))),
            Command::Scripting(_) => unreachable!("it was prepared when it arrived"),
            Command::Keyed(command) => open().await?.run_one(command).await,
            Command::Rename(from, to) => open().await?.rename(&from, &to).await,
            Command::Scan(scan) => open().await?.scan(&port.cursors, scan).await,
            Command::Keys(pattern) => open().await?.keys(&pattern).await,
            Command::Size => open().await?.size().await,
            Command::Flush => flush(&self.scope, allowance).await,
            Command::Select(database) => {
                let bucket = bucket_of(&self.user, database)?;
                let checked = guest.check(Right::Read(&bucket));
                // ioredis ignores a refusal, and must not go on in the former database.
                Arc::make_mut(&mut self.scope).bucket = bucket;
                self.database = database;
                Ok(checked.map(|()| OK)?)
            }
            Command::Auth(login) => self.log_in(login),
            Command::Hello { is_resp3, login } => {
                login.map(|login| self.log_in(login)).transpose()?;
                self.scope.guest.check(Right::Connect)?;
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

    fn log_in(&mut self, Login { user, password }: Login) -> Result<Reply, Reply> {
        let text = |word: Bytes| String::from_utf8_lossy(&word).into_owned();
        // A login that fails changes nothing.
        let mut guest = self.scope.guest.clone();
        let user = user.map(text);
        user.as_ref().map(|user| bucket_of(user, self.database)).transpose()?;
        // The holder of a certificate needs no token to name a bucket.
        if !password.is_empty() {
            guest.log_in(text(password).trim()).map_err(|why| Reply::Error("WRONGPASS", why))?;
        }
        guest.check(Right::Connect)?;
        let user = user.unwrap_or_else(|| default_user(&guest));
        let bucket = bucket_of(&user, self.database)?;
        // A library selects its database only after the login.
        if !buckets_of(&user).iter().any(|it| guest.check(Right::Read(it)).is_ok()) {
            guest.check(Right::Read(&bucket))?;
        }
        self.scope = Arc::new(Scope { port: self.scope.port.clone(), guest, bucket });
        self.user = user;
        Ok(OK)
    }
}

/// The user of a client that names none, as some libraries cannot. If the client may only reach the
/// databases of one user, it is that one.
fn default_user(guest: &Guest) -> String {
    let buckets = guest.buckets();
    let users = buckets.iter().map(|&bucket| match bucket.rsplit_once('-') {
        Some((user, number)) if user == DEFAULT_BUCKET || buckets.contains(&user) => {
            if number.parse::<u8>().is_ok() { user } else { bucket }
        }
        _ => bucket,
    });
    match Vec::from_iter(BTreeSet::from_iter(users))[..] {
        [only] => only.into(),
        _ => DEFAULT_BUCKET.into(),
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
    beyond_limit(format!("a command or a MULTI can have {mib} MiB: send less at a time"))
}

/// The buckets of a user's databases, as far as their names are short enough.
pub fn buckets_of(user: &str) -> Vec<String> {
    (0..DATABASES).map_while(|database| bucket_of(user, database).ok()).collect()
}

fn bucket_of(user: &str, database: i64) -> Result<String, Reply> {
    let bucket = if database == 0 { user.into() } else { format!("{user}-{database}") };
    // The message leaves out the name, which may be a token in the wrong place.
    let text = "the user is not the name of a bucket: write rediss://BUCKET:TOKEN@HOST:PORT";
    check_bucket_name(&bucket).map(|()| bucket).map_err(|_| Reply::Error("WRONGPASS", text.into()))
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
