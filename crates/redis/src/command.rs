//! The closed list of commands, and their arguments.

use bytes::Bytes;
use dynkv_client::proto::{Lifetime, TTL_MS_MAX};

use crate::glob::PATTERN_BYTES_MAX;
use crate::operation::{Life, NO_INTEGER, Only, Operation, Read, integer};
use crate::reply::{OK, Reply, beyond_limit, bulk, error, quoted, unsupported};

/// `SELECT` takes the numbers below this one.
pub(crate) const DATABASES: i64 = 16;

/// Libraries try these commands when they connect, and go on after `ERR`.
const PROBES: [&str; 6] = ["client", "cluster", "command", "config", "readonly", "sentinel"];

const INFO: &str = concat!(
    "# Server\r\nredis_version:7.0.0\r\nredis_mode:standalone\r\ndynkv_version:",
    env!("CARGO_PKG_VERSION"),
    "\r\n\r\n# Persistence\r\nloading:0\r\n\r\n# Replication\r\nrole:master\r\n"
);

pub(crate) enum Command {
    /// The reply is known already. This includes errors in the arguments.
    Answer(Reply),
    /// The reply for a gateway that is ready.
    Ping(Reply),
    Time,
    Keyed(Keyed),
    /// It becomes an `Answer` or a `Keyed` when it has arrived.
    Scripting(Scripting),
    Rename(Bytes, Bytes),
    Scan(Scan),
    Keys(Bytes),
    Size,
    Flush,
    Select(i64),
    Hello {
        is_resp3: Option<bool>,
        login: Option<Login>,
    },
    Auth(Login),
    Multi,
    Exec,
    Discard,
    Quit,
}

/// A command that consists of one operation for each of its keys.
pub(crate) struct Keyed {
    pub(crate) operations: Vec<(Bytes, Operation)>,
    pub(crate) join: Join,
}

/// Makes the reply to a command from those to its operations, of which none is an error.
pub(crate) type Join = fn(Vec<Reply>) -> Reply;

pub(crate) enum Scripting {
    Run { source: Source, keys: Vec<Bytes>, arguments: Vec<Bytes> },
    Load(Bytes),
    Exists(Vec<Bytes>),
}

pub(crate) enum Source {
    Text(Bytes),
    Hash(Bytes),
}

pub(crate) struct Scan {
    pub(crate) cursor: u64,
    pub(crate) pattern: Bytes,
    pub(crate) count: i64,
    pub(crate) kind: Option<Bytes>,
}

pub(crate) struct Login {
    pub(crate) user: Option<Bytes>,
    pub(crate) password: Bytes,
}

impl Keyed {
    pub(crate) fn each(keys: &[Bytes], operation: Operation, join: Join) -> Keyed {
        Keyed {
            operations: keys.iter().map(|key| (key.clone(), operation.clone())).collect(),
            join,
        }
    }

    pub(crate) fn one(key: &Bytes, operation: Operation) -> Keyed {
        Keyed { operations: vec![(key.clone(), operation)], join: |mut all| all.remove(0) }
    }

    pub(crate) fn writes(&self) -> bool {
        self.operations.iter().any(|(_, operation)| operation.writes())
    }
}

impl Command {
    pub(crate) fn writes(&self) -> bool {
        match self {
            Command::Keyed(keyed) => keyed.writes(),
            other => matches!(other, Command::Rename(..) | Command::Flush),
        }
    }

    pub(crate) fn is_script(&self) -> bool {
        let Command::Keyed(keyed) = self else { return false };
        matches!(keyed.operations[..], [(_, Operation::Script(_))])
    }
}

type Parsed = Result<Command, Reply>;

/// Reads the arguments of a command, whose name is for messages.
type Parser = fn(&str, &[Bytes]) -> Parsed;

/// Reads a request. Its errors abort a `MULTI`, unlike those in a [`Command::Answer`].
pub(crate) fn parse(words: &[Bytes]) -> Parsed {
    let (name, arguments) = (lower(&words[0]), &words[1..]);
    let Some((least, most, parser)) = syntax(&name) else { return Err(unknown(&words[0])) };
    if !(least..=most).contains(&arguments.len()) {
        return Err(wrong_count(&name));
    }
    Ok(parser(&name, arguments).unwrap_or_else(Command::Answer))
}

/// The least and the greatest number of arguments of a command, and its parser.
fn syntax(name: &str) -> Option<(usize, usize, Parser)> {
    use crate::operation::Read as R;
    use Operation::*;
    const ANY: usize = usize::MAX;
    Some(match name {
        "get" => (1, 1, |_, it| read(it, R::Get)),
        "mget" => (1, ANY, |_, it| each(it, Read(R::GetIfString), Reply::Array)),
        "getex" => (1, ANY, get_expire),
        "getdel" => (1, 1, |_, it| one(it, GetDelete)),
        "set" => (2, ANY, set),
        "setex" => (3, 3, |name, it| one(it, plain_set(&it[2], life(name, "ex", &it[1], 1)?))),
        "psetex" => (3, 3, |name, it| one(it, plain_set(&it[2], life(name, "px", &it[1], 1)?))),
        "setnx" => (2, 2, set_if_absent),
        "msetnx" => (2, ANY, |name, it| match pairs(name, it)?.len() {
            1 => set_if_absent(name, it),
            _ => Err(unsupported("MSETNX takes one key, because no write is atomic across keys")),
        }),
        "strlen" => (1, 1, |_, it| {
            each(it, Read(R::Get), |all| match &all[..] {
                [Reply::Bulk(bytes)] => Reply::Integer(bytes.len() as i64),
                _ => Reply::Integer(0),
            })
        }),
        "mset" => (2, ANY, |name, it| {
            let sets = pairs(name, it)?.into_iter();
            let sets = sets.map(|(key, value)| (key, plain_set(&value, Life::OfBucket)));
            Ok(Command::Keyed(Keyed { operations: sets.collect(), join: |_| OK }))
        }),
        "incr" => (1, 1, |_, it| one(it, Increment(1))),
        "decr" => (1, 1, |_, it| one(it, Increment(-1))),
        "incrby" => (2, 2, |_, it| one(it, Increment(number(&it[1])?))),
        "decrby" => (2, 2, |_, it| match number(&it[1])?.checked_neg() {
            Some(amount) => one(it, Increment(amount)),
            None => Err(error("decrement would overflow")),
        }),

        "del" | "unlink" => (1, ANY, |_, it| each(it, Delete, count)),
        "exists" => (1, ANY, |_, it| each(it, Read(R::Exists), count)),
        "type" => (1, 1, |_, it| read(it, R::Type)),
        "rename" => (2, 2, |_, it| Ok(Command::Rename(it[0].clone(), it[1].clone()))),
        "expire" => (2, ANY, |name, it| expire(name, "ex", it)),
        "pexpire" => (2, ANY, |name, it| expire(name, "px", it)),
        "expireat" => (2, ANY, |name, it| expire(name, "exat", it)),
        "pexpireat" => (2, ANY, |name, it| expire(name, "pxat", it)),
        "persist" => {
            (1, 1, |_, it| one(it, Expire(Life::Unlimited, Only { xx: true, ..Only::default() })))
        }
        "ttl" => (1, 1, |_, it| read(it, R::Ttl { unit_ms: 1000 })),
        "pttl" => (1, 1, |_, it| read(it, R::Ttl { unit_ms: 1 })),
        "scan" => (1, ANY, |name, it| scan(name, it).map(Command::Scan)),
        "keys" => (1, 1, |_, it| pattern(&it[0]).map(Command::Keys)),
        "dbsize" => (0, 0, |_, _| Ok(Command::Size)),
        "flushdb" => (0, 1, |_, it| match it.first().map(lower).as_deref() {
            None | Some("sync" | "async") => Ok(Command::Flush),
            _ => Err(wrong_syntax()),
        }),

        "hset" => (3, ANY, |name, it| one(it, SetFields(pairs(name, &it[1..])?))),
        "hmset" => (3, ANY, |name, it| each(&it[..1], SetFields(pairs(name, &it[1..])?), |_| OK)),
        "hget" => (2, 2, |_, it| read(it, R::Field(it[1].clone()))),
        "hmget" => (2, ANY, |_, it| read(it, R::Fields(it[1..].to_vec()))),
        "hgetall" => (1, 1, |_, it| read(it, R::All)),
        "hdel" => (2, ANY, |_, it| one(it, DeleteFields(it[1..].to_vec()))),
        "hexists" => (2, 2, |_, it| read(it, R::HasField(it[1].clone()))),
        "hlen" => (1, 1, |_, it| read(it, R::FieldCount)),
        "hkeys" => (1, 1, |_, it| read(it, R::Names)),
        "hvals" => (1, 1, |_, it| read(it, R::Values)),
        "hincrby" => (3, 3, |_, it| one(it, IncrementField(it[1].clone(), number(&it[2])?))),
        "hscan" => (2, ANY, |name, it| read(it, R::Matching(scan(name, &it[1..])?.pattern))),

        "eval" => (2, ANY, |_, it| eval(Source::Text(it[0].clone()), &it[1..])),
        "evalsha" => (2, ANY, |_, it| eval(Source::Hash(it[0].clone()), &it[1..])),
        "script" => (1, ANY, |_, it| match (&*lower(&it[0]), &it[1..]) {
            ("load", [text]) => Ok(Command::Scripting(Scripting::Load(text.clone()))),
            ("exists", [_, ..]) => Ok(Command::Scripting(Scripting::Exists(it[1..].to_vec()))),
            (name @ ("load" | "exists"), _) => Err(wrong_count(&format!("script|{name}"))),
            (name, _) => Err(unknown(format!("script {name}").as_bytes())),
        }),

        "multi" => (0, 0, |_, _| Ok(Command::Multi)),
        "exec" => (0, 0, |_, _| Ok(Command::Exec)),
        "discard" => (0, 0, |_, _| Ok(Command::Discard)),

        "hello" => (0, ANY, hello),
        "auth" => (1, 2, |_, it| Ok(Command::Auth(login(it)))),
        "select" => (1, 1, |_, it| match number(&it[0])? {
            number @ 0..DATABASES => Ok(Command::Select(number)),
            _ => Err(error("DB index is out of range")),
        }),
        "ping" => (0, 1, |_, it| {
            Ok(Command::Ping(it.first().cloned().map_or(Reply::Status("PONG"), bulk)))
        }),
        "time" => (0, 0, |_, _| Ok(Command::Time)),
        "echo" => (1, 1, |_, it| Ok(Command::Answer(bulk(it[0].clone())))),
        "quit" => (0, ANY, |_, _| Ok(Command::Quit)),
        "info" => (0, ANY, |_, _| Ok(Command::Answer(bulk(INFO)))),
        "client" => (1, ANY, |_, it| match (&*lower(&it[0]), it.len()) {
            ("setname", 2) | ("setinfo", 3) => Ok(Command::Answer(OK)),
            (name @ ("setname" | "setinfo"), _) => Err(wrong_count(&format!("client|{name}"))),
            (name, _) => Err(unknown(format!("client {name}").as_bytes())),
        }),
        _ => return None,
    })
}

fn one(arguments: &[Bytes], operation: Operation) -> Parsed {
    Ok(Command::Keyed(Keyed::one(&arguments[0], operation)))
}

fn read(arguments: &[Bytes], read: Read) -> Parsed {
    one(arguments, Operation::Read(read))
}

fn each(keys: &[Bytes], operation: Operation, join: Join) -> Parsed {
    Ok(Command::Keyed(Keyed::each(keys, operation, join)))
}

fn count(replies: Vec<Reply>) -> Reply {
    Reply::Integer(replies.iter().filter(|reply| **reply == Reply::Integer(1)).count() as i64)
}

fn plain_set(value: &Bytes, life: Life) -> Operation {
    Operation::Set { value: value.clone(), life, only: Only::default(), returns_old: false }
}

fn set_if_absent(_: &str, arguments: &[Bytes]) -> Parsed {
    let (value, only) = (arguments[1].clone(), Only { nx: true, ..Only::default() });
    let set = Operation::Set { value, life: Life::OfBucket, only, returns_old: false };
    each(&arguments[..1], set, |all| (all == [OK]).into())
}

fn set(name: &str, arguments: &[Bytes]) -> Parsed {
    let (mut only, mut returns_old, mut named) = (Only::default(), false, Life::OfBucket);
    let mut options = arguments[2..].iter();
    while let Some(option) = options.next() {
        match &*lower(option) {
            "nx" if !only.xx => only.nx = true,
            "xx" if !only.nx => only.xx = true,
            "get" => returns_old = true,
            _ if named != Life::OfBucket => return Err(wrong_syntax()),
            "keepttl" => named = Life::Kept,
            unit => named = life(name, unit, options.next().ok_or_else(wrong_syntax)?, 1)?,
        }
    }
    one(arguments, Operation::Set { value: arguments[1].clone(), life: named, only, returns_old })
}

fn get_expire(name: &str, arguments: &[Bytes]) -> Parsed {
    let life = match &arguments[1..] {
        [] => return read(arguments, Read::Get),
        [option] if lower(option) == "persist" => Life::Unlimited,
        [unit, time] => life(name, &lower(unit), time, 1)?,
        _ => return Err(wrong_syntax()),
    };
    one(arguments, Operation::GetExpire(life))
}

fn expire(name: &str, unit: &str, arguments: &[Bytes]) -> Parsed {
    let mut only = Only::default();
    for option in &arguments[2..] {
        match &*lower(option) {
            "nx" => only.nx = true,
            "xx" => only.xx = true,
            "gt" => only.gt = true,
            "lt" => only.lt = true,
            _ => return Err(error(format!("Unsupported option {}", quoted(option)))),
        }
    }
    if only.nx && (only.xx || only.gt || only.lt) {
        return Err(error("NX and XX, GT or LT options at the same time are not compatible"));
    }
    if only.gt && only.lt {
        return Err(error("GT and LT options at the same time are not compatible"));
    }
    one(arguments, Operation::Expire(life(name, unit, &arguments[1], i64::MIN)?, only))
}

/// Reads a `time` of at least `least`, in the unit of this option of `SET`.
fn life(name: &str, unit: &str, time: &Bytes, least: i64) -> Result<Life, Reply> {
    let (factor, kind): (i64, fn(i64) -> Life) = match unit {
        "ex" => (1000, Life::For),
        "px" => (1, Life::For),
        "exat" => (1000, Life::Until),
        "pxat" => (1, Life::Until),
        _ => return Err(wrong_syntax()),
    };
    let invalid = || format!("invalid expire time in '{name}' command");
    let too_late = |limit| Err(beyond_limit(format!("{}: the limit is {limit}", invalid())));
    match number(time)?.checked_mul(factor).filter(|ms| *ms >= least).map(kind) {
        None => Err(error(invalid())),
        Some(Life::For(ms)) if ms > TTL_MS_MAX as i64 => too_late("100 years"),
        Some(Life::Until(ms))
            if ms > TTL_MS_MAX as i64 && Lifetime::UntilMs(ms as u64).check().is_err() =>
        {
            too_late("the year 9999")
        }
        Some(life) => Ok(life),
    }
}

/// `words` are the number of keys, the keys, and the arguments.
fn eval(source: Source, words: &[Bytes]) -> Parsed {
    let count = usize::try_from(number(&words[0])?);
    let count = count.map_err(|_| error("Number of keys can't be negative"))?;
    let Some((keys, arguments)) = words[1..].split_at_checked(count) else {
        return Err(error("Number of keys can't be greater than number of args"));
    };
    Ok(Command::Scripting(Scripting::Run {
        source,
        keys: keys.into(),
        arguments: arguments.into(),
    }))
}

fn scan(name: &str, arguments: &[Bytes]) -> Result<Scan, Reply> {
    let cursor = lower(&arguments[0]).parse().map_err(|_| error("invalid cursor"))?;
    let mut scan = Scan { cursor, pattern: "*".into(), count: 1, kind: None };
    for option in arguments[1..].chunks(2) {
        match (&*lower(&option[0]), option) {
            ("match", [_, word]) => scan.pattern = pattern(word)?,
            ("count", [_, word]) if number(word)? > 0 => scan.count = number(word)?,
            ("type", [_, word]) if name == "scan" => scan.kind = Some(word.clone()),
            _ => return Err(wrong_syntax()),
        }
    }
    Ok(scan)
}

fn pattern(word: &Bytes) -> Result<Bytes, Reply> {
    if word.len() > PATTERN_BYTES_MAX {
        let text = format!("a pattern can have {PATTERN_BYTES_MAX} bytes: shorten it");
        return Err(beyond_limit(text));
    }
    Ok(word.clone())
}

fn hello(_: &str, arguments: &[Bytes]) -> Parsed {
    let is_resp3 = match arguments.first().map(|version| &version[..]) {
        None => None,
        Some(version @ (b"2" | b"3")) => Some(version == b"3"),
        Some(_) => return Err(Reply::Error("NOPROTO", "unsupported protocol version".into())),
    };
    let (mut options, mut found) = (arguments.get(1..).unwrap_or_default(), None);
    while let [option, rest @ ..] = options {
        match (&*lower(option), rest.len()) {
            ("auth", 2..) => (found, options) = (Some(login(&rest[..2])), &rest[2..]),
            ("setname", 1..) => options = &rest[1..],
            _ => return Err(wrong_syntax()),
        }
    }
    Ok(Command::Hello { is_resp3, login: found })
}

/// Reads a password, or a user's name and a password.
fn login(words: &[Bytes]) -> Login {
    let user =
        Some(&words[0]).filter(|it| words.len() == 2 && !matches!(&it[..], b"" | b"default"));
    Login { user: user.cloned(), password: words[words.len() - 1].clone() }
}

fn pairs(name: &str, words: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, Reply> {
    match words.as_chunks() {
        (pairs, []) => Ok(pairs.iter().map(|[one, other]| (one.clone(), other.clone())).collect()),
        _ => Err(wrong_count(name)),
    }
}

/// The start of a word in lower case. No name or option is as long.
fn lower(word: &Bytes) -> String {
    String::from_utf8_lossy(&word[..word.len().min(32)]).to_ascii_lowercase()
}

fn number(word: &Bytes) -> Result<i64, Reply> {
    integer(word).ok_or_else(|| error(NO_INTEGER))
}

fn wrong_syntax() -> Reply {
    error("syntax error")
}

fn wrong_count(name: &str) -> Reply {
    error(format!("wrong number of arguments for '{name}' command"))
}

fn unknown(name: &[u8]) -> Reply {
    let why = "dynkv has only commands for sessions and caches (see docs/redis.md)";
    let text = format!("unknown command {}: {why}", quoted(name));
    let first = name.split(|byte| *byte == b' ').next().unwrap_or_default();
    let is_probe = PROBES.iter().any(|probe| first.eq_ignore_ascii_case(probe.as_bytes()));
    if is_probe { error(text) } else { unsupported(text) }
}
