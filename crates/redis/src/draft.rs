//! Runs operations on a copy of a key. No I/O.
//!
//! Invariant: an operation that fails leaves the data and the expiry as they were.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dynkv_client::proto::{COUNTER_FIELD, ELEMENTS_MAX, FIELD_BYTES_MAX, Lifetime, PutId};

use crate::before_safety::guards::{Guards, check_shortening};
use crate::found::Found;
use crate::glob::Matcher;
use crate::operation::{
    Data, Fields, Life, NEVER, NO_INTEGER, Operation, Read, Script, Value, integer,
};
use crate::plan::changes_type;
use crate::reply::{OK, REPLY_BYTES_MAX, Reply, beyond_limit, bulk, error, too_long, unsupported};
use crate::script::{self, Host};

/// A value ignores a shortening of one part in so many of its life, up to [`SLACK_MS`]. The time of
/// a cluster is not exact, and renewing a lifetime must not write the value again.
const VALUE_SLACK_PARTS: u64 = 200;
pub(crate) const SLACK_MS: u64 = 2000;

/// The properties of a bucket on which operations depend.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) value_bytes_max: usize,
    /// Always, once the cluster has the feature `safety`.
    pub(crate) one_life: bool,
    /// Whether the changes of a map need [guards](Guards) for their order. Never with `safety`.
    pub(crate) is_ordered: bool,
    pub(crate) has_safety: bool,
    /// Whether each region decides alone. Only the increments of a counter then add up.
    pub(crate) decides_locally: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    Assign(Bytes),
    Add(i64),
    Remove,
}

/// A key with the changes that are still to be written.
#[derive(Clone)]
pub(crate) struct Draft<'a> {
    pub(crate) found: &'a Found,
    pub(crate) rules: Rules,
    pub(crate) data: Data,
    pub(crate) expires_ms: u64,
    /// `None` keeps the expiry that was read.
    pub(crate) lifetime: Option<Lifetime>,
    /// The changes of a map's fields.
    pub(crate) edits: BTreeMap<Bytes, Edit>,
    /// Whether the data that was read is replaced or deleted as a whole.
    pub(crate) is_replaced: bool,
    /// Whether an operation has done so without looking at that data.
    pub(crate) is_overwritten: bool,
    /// Whether a reply or a copy has the value or the fields that were read.
    pub(crate) has_shown_content: bool,
    /// Whether `lifetime` is the default of a renamed map.
    pub(crate) is_default: bool,
    /// The lifetime that an `EXPIRE` with `NX` has named, even without an effect.
    pub(crate) first_lifetime: Option<Lifetime>,
    /// Whether each `EXPIRE` with an effect had `GT`.
    pub(crate) only_prolongs: bool,
    pub(crate) guards: Guards,
    /// The processor time of all its scripts.
    pub(crate) scripts_took: Duration,
    matcher: Matcher,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(found: &'a Found, rules: Rules) -> Draft<'a> {
        Draft {
            found,
            rules,
            data: found.data.clone(),
            expires_ms: found.expires_ms,
            lifetime: None,
            edits: BTreeMap::new(),
            is_replaced: false,
            is_overwritten: false,
            has_shown_content: false,
            is_default: false,
            first_lifetime: None,
            only_prolongs: true,
            guards: Guards::default(),
            scripts_took: Duration::ZERO,
            matcher: Matcher::default(),
        }
    }

    /// The same draft with another `found`, so that it can pass between threads.
    pub(crate) fn with_found(self, found: &Found) -> Draft<'_> {
        Draft { found, ..self }
    }

    /// Returns a reply for each operation.
    pub(crate) fn run(&mut self, operations: &[Operation]) -> Vec<Reply> {
        let mut weight = 0;
        let run = |operation: &Operation| {
            if weight > REPLY_BYTES_MAX {
                return too_long();
            }
            self.guard_before(operation);
            self.has_shown_content |= !self.is_replaced && operation.shows_content();
            let reply = self.apply(operation).unwrap_or_else(|error| error);
            self.guard_after(operation, &reply);
            self.is_overwritten |= operation.overwrites() && reply.code().is_none();
            weight += reply.weight();
            reply
        };
        operations.iter().map(run).collect()
    }

    fn apply(&mut self, operation: &Operation) -> Result<Reply, Reply> {
        let exists = self.data.exists();
        Ok(match operation {
            Operation::Read(read) => self.read(read)?,
            Operation::Set { value, life, only, returns_old } => {
                let old = returns_old.then(|| self.read(&Read::Get)).transpose()?;
                if if exists { only.nx } else { only.xx } {
                    self.rely_on_existence();
                    return Ok(old.unwrap_or(Reply::Nil));
                }
                self.check_bytes(value.len())?;
                self.guard_set(*life);
                // Django begins to count with `SET NX`.
                let data = if self.may_begin_counter() && only.nx && integer(value).is_some() {
                    Data::Map(Fields::from([(COUNTER_FIELD.into(), value.clone())]))
                } else {
                    Data::Value(Value { bytes: value.clone(), ..Value::default() })
                };
                self.replace(data, *life);
                old.unwrap_or(OK)
            }
            Operation::GetDelete => self.read(&Read::Get).inspect(|_| self.take())?,
            Operation::GetExpire(life) => {
                let value = self.read(&Read::Get)?;
                self.rely_on_existence();
                self.only_prolongs = false;
                exists.then(|| self.expire(*life)).transpose()?;
                value
            }
            Operation::Increment(amount) => self.increment(*amount)?,
            Operation::Delete | Operation::Discard => {
                self.delete();
                exists.into()
            }
            Operation::Expire(life, only) => {
                self.rely_on_existence();
                // `PERSIST` also removes the lifetime of the bucket.
                let old = if *life == Life::Unlimited { self.expires_ms } else { self.shown_ms() };
                let (new, named) = self.resolve(*life);
                if only.nx && new > self.found.now_ms {
                    self.first_lifetime = named;
                }
                let is_excluded = if old == NEVER { only.xx } else { only.nx }
                    || only.gt && new <= old
                    || only.lt && new >= old;
                self.only_prolongs &= is_excluded || only.gt;
                (exists && !is_excluded).then(|| self.expire(*life)).transpose()?.is_some().into()
            }
            Operation::SetFields(pairs) => {
                let reply = self.fill(pairs.iter().cloned().collect())?;
                for (name, value) in pairs {
                    self.edit(name, Edit::Assign(value.clone()));
                }
                reply
            }
            Operation::DeleteFields(names) => self.remove(names)?,
            Operation::IncrementField(name, amount) => {
                self.add(name, *amount, "hash value is not an integer")?
            }
            Operation::Script(script) => self.run_script(script)?,
            Operation::Become { data, life, is_default, .. } => {
                self.check_bytes(data.bytes())?;
                self.guard_copy();
                self.replace(data.clone(), *life);
                self.is_default = *is_default;
                OK
            }
            Operation::DeleteCopied { writes, expires_ms } => {
                let is_copied = self.is_still(*writes) && self.expires_ms == *expires_ms;
                is_copied.then(|| self.take()).is_some().into()
            }
            Operation::TakeBack(writes) if self.is_still(*writes) && self.has_one_life() => {
                self.guards.is_guarded = true;
                // A delete would also end the copy of a concurrent `RENAME` to this key.
                self.remove(&Vec::from_iter(self.fields()?.keys().cloned()))?;
                true.into()
            }
            Operation::TakeBack(_) => false.into(),
        })
    }

    fn run_script(&mut self, script: &Script) -> Result<Reply, Reply> {
        if !self.rules.has_safety {
            return Err(unsupported("scripts need a feature: run `dyn cluster enable safety`"));
        }
        // The copy is made by the first command, so that it counts as time of the script.
        let mut trial = None;
        let run = &mut |it| trial.get_or_insert_with(|| self.clone()).run(&[it]).remove(0);
        let mut took = self.scripts_took;
        let reply = script::run(script, Host { run, now_ms: self.found.now_ms }, &mut took);
        self.scripts_took = took;
        let reply = reply?;
        let Some(trial) = trial else { return Ok(reply) };
        if self.data.exists() && !changes_type(self) && changes_type(&trial) {
            let why = "a script cannot turn a string into a hash, or a hash into a string";
            return Err(unsupported(format!("{why}: delete the key before the script")));
        }
        *self = Draft { scripts_took: self.scripts_took, ..trial };
        Ok(reply)
    }

    /// A counter in place of a string that was read would take two writes.
    fn may_begin_counter(&self) -> bool {
        self.rules.decides_locally && !matches!(self.found.data, Data::Value(_))
    }

    /// Whether the key exists, and has only the data of these writes.
    fn is_still(&self, writes: u128) -> bool {
        self.data.exists() && self.found.writes == writes && !self.is_replaced && !self.has_edits()
    }

    /// The matching fields and their values, in turn.
    fn pairs(&mut self, pattern: &[u8]) -> Result<Vec<Reply>, Reply> {
        let fields = fields_of(&self.data)?;
        let names = self.matcher.matching(pattern, fields.keys().cloned())?;
        Ok(names.iter().flat_map(|name| [name, &fields[name]]).cloned().map(bulk).collect())
    }

    fn read(&mut self, read: &Read) -> Result<Reply, Reply> {
        Ok(match read {
            Read::Get => self.string()?.into(),
            Read::GetIfString => self.data.string().into(),
            Read::Exists => self.data.exists().into(),
            Read::Type => Reply::Status(match self.string() {
                Ok(None) => "none",
                Ok(Some(_)) => "string",
                Err(_) => "hash",
            }),
            Read::Ttl { unit_ms } => Reply::Integer(match self.shown_ms() {
                _ if !self.data.exists() => -2,
                NEVER => -1,
                ms => ((ms.saturating_sub(self.found.now_ms) + unit_ms / 2) / unit_ms) as i64,
            }),
            Read::Field(name) => self.fields()?.get(name).into(),
            Read::Fields(names) => {
                let fields = self.fields()?;
                Reply::Array(names.iter().map(|name| fields.get(name).into()).collect())
            }
            Read::HasField(name) => self.fields()?.contains_key(name).into(),
            Read::FieldCount => Reply::Integer(self.fields()?.len() as i64),
            Read::Names => Reply::Array(self.fields()?.keys().cloned().map(bulk).collect()),
            Read::Values => Reply::Array(self.fields()?.values().cloned().map(bulk).collect()),
            Read::All => Reply::Map(self.pairs(b"*")?),
            Read::Matching(pattern) => {
                Reply::Array(vec![bulk("0"), Reply::Array(self.pairs(pattern)?)])
            }
        })
    }

    fn string(&self) -> Result<Option<&Bytes>, Reply> {
        self.data.exists().then(|| self.data.string().ok_or_else(wrong_type)).transpose()
    }

    pub(crate) fn fields(&self) -> Result<&Fields, Reply> {
        fields_of(&self.data)
    }

    /// Whether the key is a map with one life.
    pub(crate) fn has_one_life(&self) -> bool {
        self.rules.one_life && matches!(self.data, Data::Map(_))
    }

    /// The expiry that commands see. A map with one life shows none if it has only that of its
    /// bucket, so that a rate limiter sets its window.
    fn shown_ms(&self) -> u64 {
        let is_own =
            self.lifetime.map_or(self.found.has_own_lifetime, |it| it != Lifetime::OfBucket);
        let has_default = self.rules.ttl_ms.is_some() && (self.is_default || !is_own);
        if self.has_one_life() && has_default { NEVER } else { self.expires_ms }
    }

    /// The expiry that `life` stands for, and how a write names it.
    fn resolve(&self, life: Life) -> (u64, Option<Lifetime>) {
        let after = |ms: u64| (self.found.now_ms + ms, Some(Lifetime::ForMs(ms)));
        match (life, self.rules.ttl_ms) {
            (Life::Kept, _) if self.data.exists() => (self.expires_ms, self.lifetime),
            (Life::OfBucket | Life::Kept, Some(ms)) => (after(ms).0, Some(Lifetime::OfBucket)),
            (Life::OfBucket | Life::Kept, None) => (NEVER, Some(Lifetime::OfBucket)),
            (Life::Unlimited, _) => (NEVER, Some(Lifetime::Unlimited)),
            (Life::For(ms), _) => after(ms.max(0) as u64),
            (Life::Until(ms), _) => (ms.max(0) as u64, Some(Lifetime::UntilMs(ms as u64))),
        }
    }

    fn replace(&mut self, data: Data, life: Life) {
        (self.expires_ms, self.lifetime) = self.resolve(life);
        self.is_default &= life == Life::Kept;
        let has_ended = life != Life::Kept && self.expires_ms <= self.found.now_ms;
        (self.data, self.is_replaced) = (if has_ended { Data::Absent } else { data }, true);
        let fields = self.fields().into_iter().flatten();
        self.edits = fields.map(|(name, it)| (name.clone(), Edit::Assign(it.clone()))).collect();
    }

    fn delete(&mut self) {
        self.guard_delete();
        self.replace(Data::Absent, Life::Unlimited);
    }

    fn take(&mut self) {
        self.guards.is_taken = true;
        self.has_shown_content |= !self.is_replaced;
        self.delete();
    }

    fn expire(&mut self, life: Life) -> Result<(), Reply> {
        let (mut new, Found { expires_ms: stored_ms, now_ms, .. }) =
            (self.resolve(life), self.found);
        if new.0 <= *now_ms {
            self.guards.is_conditional |= !self.is_overwritten;
            self.delete();
            return Ok(());
        }
        if !self.is_replaced && !self.has_one_life() && *stored_ms != NEVER && new.0 <= *stored_ms {
            let shortening_ms = stored_ms - new.0;
            let left_ms = stored_ms - now_ms;
            if matches!(self.data, Data::Map(_)) {
                check_shortening(life, shortening_ms, left_ms)?;
                new = (*stored_ms, None);
            } else if shortening_ms <= SLACK_MS.min(left_ms / VALUE_SLACK_PARTS) {
                new = (*stored_ms, None);
            }
        }
        (self.expires_ms, self.lifetime) = new;
        self.is_default = false;
        Ok(())
    }

    fn increment(&mut self, amount: i64) -> Result<Reply, Reply> {
        let sum = sum(self.string()?, amount, NO_INTEGER)?;
        let old = match (&self.data, &self.found.data) {
            (Data::Value(old), _) => old.clone(),
            // A counter in place of the deleted value would take two writes.
            (Data::Absent, Data::Value(_)) => Value::default(),
            _ => return self.add(&COUNTER_FIELD.into(), amount, NO_INTEGER),
        };
        self.replace(Data::Value(Value { bytes: sum.to_string().into(), ..old }), Life::Kept);
        Ok(Reply::Integer(sum))
    }

    fn add(&mut self, name: &Bytes, amount: i64, no_integer: &str) -> Result<Reply, Reply> {
        let sum = sum(self.fields()?.get(name), amount, no_integer)?;
        let added = match self.edits.get(name) {
            None => Some(amount),
            Some(Edit::Add(earlier)) => earlier.checked_add(amount),
            Some(_) => None,
        };
        let digits = Bytes::from(sum.to_string());
        self.fill(Fields::from([(name.clone(), digits.clone())]))?;
        self.edit(name, added.map_or(Edit::Assign(digits), Edit::Add));
        Ok(Reply::Integer(sum))
    }

    fn edit(&mut self, name: &Bytes, edit: Edit) {
        self.guard_edit(name, &edit);
        self.edits.insert(name.clone(), edit);
    }

    /// Puts fields into the data. Returns the number of new ones.
    fn fill(&mut self, new: Fields) -> Result<Reply, Reply> {
        let old = self.fields()?;
        let added = new.keys().filter(|name| !old.contains_key(*name)).count();
        if !new.keys().all(is_field_name) {
            return Err(beyond_limit(format!(
                "the name of a field must be UTF-8 of 1 to {FIELD_BYTES_MAX} bytes"
            )));
        }
        if added > 0 && old.len() + added > ELEMENTS_MAX {
            let text = format!("a hash can have {ELEMENTS_MAX} fields: use several keys");
            return Err(beyond_limit(text));
        }
        // The nodes count the fields that they have, unless the map replaces a string.
        let is_new_map = matches!(self.found.data, Data::Value(_));
        let kept = old.iter().filter(|(name, _)| is_new_map && !new.contains_key(*name));
        self.check_bytes(kept.chain(&new).map(|(_, value)| value.len()).sum())?;
        if let Data::Map(fields) = &mut self.data {
            fields.extend(new);
        } else {
            if self.found.has_own_lifetime && (self.rules.has_safety || self.rules.is_ordered) {
                // Only a rewrite takes that lifetime away. It must not take a concurrent field.
                self.rely_on_found();
                self.is_replaced = true;
            }
            (self.expires_ms, self.lifetime) = self.resolve(Life::OfBucket);
            self.data = Data::Map(new);
        }
        Ok(Reply::Integer(added as i64))
    }

    fn remove(&mut self, names: &[Bytes]) -> Result<Reply, Reply> {
        let before = self.fields()?.len();
        for name in names.iter().filter(|name| is_field_name(name)) {
            // Another client may add the field before this write.
            if self.rules.is_ordered || self.fields()?.contains_key(name) {
                self.edit(name, Edit::Remove);
            }
        }
        if let Data::Map(fields) = &mut self.data {
            names.iter().for_each(|name| drop(fields.remove(name)));
            if fields.is_empty() && self.rules.one_life && !self.is_replaced {
                if self.lifetime.is_some_and(|it| it != Lifetime::OfBucket) {
                    // Beside a concurrent field, the map would keep the lifetime that it was given.
                    self.rely_on_found();
                }
                // A delete would also end the fields that others add meanwhile.
                (self.data, self.expires_ms, self.lifetime) = (Data::Absent, NEVER, None);
            } else if fields.is_empty() {
                self.delete();
            }
        }
        Ok(Reply::Integer((before - self.fields()?.len()) as i64))
    }

    /// Whether an edit changes the fields that were read.
    pub(crate) fn has_edits(&self) -> bool {
        let was_found = |name| fields_of(&self.found.data).is_ok_and(|it| it.contains_key(name));
        self.edits.iter().any(|(name, edit)| *edit != Edit::Remove || was_found(name))
    }

    /// The nodes check this, too, but perhaps after the old data was deleted.
    fn check_bytes(&self, bytes: usize) -> Result<(), Reply> {
        match self.rules.value_bytes_max {
            limit if bytes <= limit => Ok(()),
            limit => Err(beyond_limit(format!(
                "the value has {bytes} bytes, and the bucket allows {limit}: \
                store less, or raise its value_bytes_max"
            ))),
        }
    }

    /// The string that a touch has prolonged in place of the one that was read. `None` if the new
    /// one lives longer anyway, so that the touch counts as having come before it.
    pub(crate) fn prolonged_value(&self, touched: &Found) -> Option<Bytes> {
        let wanted_ms = self.expires_ms.saturating_sub(self.found.now_ms);
        let left_ms = touched.expires_ms.saturating_sub(touched.now_ms);
        touched.data.string().filter(|_| left_ms <= wanted_ms + SLACK_MS).cloned()
    }

    /// The `writes` of the map with one life that the write `id` has made.
    pub(crate) fn writes_of_copy(&self, id: PutId) -> Option<u128> {
        self.has_one_life().then(|| id.0.wrapping_mul(self.edits.len() as u128))
    }
}

fn fields_of(data: &Data) -> Result<&Fields, Reply> {
    static NONE: Fields = Fields::new();
    match data {
        Data::Absent => Ok(&NONE),
        Data::Value(_) => Err(wrong_type()),
        Data::Map(fields) => Ok(fields),
    }
}

fn is_field_name(name: &Bytes) -> bool {
    (1..=FIELD_BYTES_MAX).contains(&name.len()) && str::from_utf8(name).is_ok()
}

fn sum(old: Option<&Bytes>, amount: i64, no_integer: &str) -> Result<i64, Reply> {
    let old = old.map_or(Some(0), |old| integer(old)).ok_or_else(|| error(no_integer))?;
    old.checked_add(amount).ok_or_else(|| error("increment or decrement would overflow"))
}

fn wrong_type() -> Reply {
    Reply::Error("WRONGTYPE", "Operation against a key holding the wrong kind of value".into())
}
