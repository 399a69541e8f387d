//! Sets properties of a bucket, some of which are history entries of their own.

use dynkv_client::proto::{
    BUCKET_QUORUM_KIND, BUCKET_QUOTA_KIND, BUCKET_TTL_KIND, BucketChange, BucketError, BucketFlag,
    BucketQuorum, BucketQuota, BucketTtl, Conflict, Quorum,
};
use dynkv_client::ring::Change;
use dynkv_client::{BucketNames, Client, ClusterView, Error};

use crate::text::{self, parse_bytes};

/// New values for properties of one bucket. Properties that are `None` stay as they are.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketSettings {
    /// The bucket, its quorums and its limits.
    pub change: BucketChange,
    /// The time after which the values of later puts expire, unless a put names its own lifetime.
    /// Values that are already stored keep their expiry.
    ///
    /// It is in milliseconds, and `Some(None)` removes it.
    pub ttl_ms: Option<Option<u64>>,
    /// Whether a delete wins over concurrent puts, so that a put which read the value before the
    /// delete cannot bring the key back. It cannot be combined with `conflict=lww`.
    pub delete_wins: Option<bool>,
    /// Whether a map has one expiry, which a later `ttl` can also shorten, and whether its delete
    /// or expiry wins over concurrent changes. Each change then reads a majority first.
    pub one_life: Option<bool>,
    /// Whether each region decides conditional writes, and commands of the Redis port such as
    /// `INCR`, with a majority of its own home replicas. They then wait for no other region, but
    /// each region can have its own winner. It needs the feature `safety`, and has no effect
    /// without regions.
    pub local_decisions: Option<bool>,
    /// The limit for the bytes of the bucket's keys and values. Writes that would exceed it are
    /// refused.
    ///
    /// `Some(None)` removes it.
    pub quota_bytes: Option<Option<u64>>,
    /// The home replicas that a request needs in addition to `r` or `w`, unless it names a quorum
    /// itself: `none`, a `majority` of all, a majority in the client's region (`local`), or that
    /// and, for writes, one replica in another region (`remote`).
    pub quorum: Option<Quorum>,
}

impl BucketSettings {
    /// Creates settings that change nothing yet.
    pub fn new(bucket: impl Into<String>) -> BucketSettings {
        BucketSettings {
            change: BucketChange::new(bucket),
            ttl_ms: None,
            delete_wins: None,
            one_life: None,
            local_decisions: None,
            quota_bytes: None,
            quorum: None,
        }
    }

    /// Like [`BucketChange::set`], and also for `delete_wins`, `one_life`, `local_decisions`,
    /// `quorum`, and `quota` or `quota_bytes`. A quota is a size such as `10GiB`, or `none`.
    ///
    /// # Errors
    /// [`BucketError`] if there is no such property, or it cannot have this value.
    pub fn set(&mut self, property: &str, value: &str) -> Result<(), BucketError> {
        if matches!(property, "quota" | "quota_bytes") {
            let quota_bytes = match value.trim() {
                "none" | "null" => None,
                size => Some(parse_bytes(size).ok_or_else(|| BucketQuota::invalid(value))?),
            };
            BucketQuota::new(&*self.change.bucket, quota_bytes).check()?;
            self.quota_bytes = Some(quota_bytes);
            return Ok(());
        }
        if property == "quorum" {
            self.quorum = Some(value.parse()?);
            return Ok(());
        }
        let flag = match property {
            "delete_wins" => &mut self.delete_wins,
            "one_life" => &mut self.one_life,
            "local_decisions" => &mut self.local_decisions,
            _ => return self.change.set(property, value),
        };
        let (property, wanted) = (property.into(), "true or false");
        let invalid = |_| BucketError::Value { property, value: value.into(), wanted };
        *flag = Some(value.parse().map_err(invalid)?);
        Ok(())
    }

    fn flag(&self, flag: BucketFlag) -> Option<bool> {
        match flag {
            BucketFlag::DeleteWins => self.delete_wins,
            BucketFlag::OneLife => self.one_life,
            BucketFlag::LocalDecisions => self.local_decisions,
        }
    }

    /// Checks all settings, so that none is stored if one is wrong.
    ///
    /// # Errors
    /// What is wrong, and what to do.
    pub fn check(&self, view: &ClusterView) -> Result<(), String> {
        let (bucket, wins) = (&self.change.bucket, self.delete_wins == Some(true));
        if !view.membership().is_founded() {
            return Ok(());
        }
        for flag in BucketFlag::ALL.into_iter().filter(|it| self.flag(*it) == Some(true)) {
            flag.check_level(view.features().level()).map_err(|error| error.to_string())?;
        }
        let after = view.buckets().preview(&self.change, view.membership().replicas());
        if after.map_err(|error| error.to_string())?.conflict == Conflict::Lww && wins {
            return Err(BucketError::DeleteWinsInLww { bucket: bucket.clone() }.to_string());
        }
        Ok(())
    }

    /// Proposes the settings. A `ttl`, [flag](BucketFlag), quota or quorum that the client's view
    /// has already is left out. But if the settings have no other properties, the first choice of
    /// a default is recorded, so that no import overrides it.
    ///
    /// # Errors
    /// [`Error`]. Its outcome is unknown if some of the properties are set.
    pub async fn apply(&self, client: &Client) -> Result<(), Error> {
        let (bucket, view) = (&self.change.bucket, client.view());
        let has_own_entries = self.ttl_ms.is_some()
            || BucketFlag::ALL.into_iter().any(|it| self.flag(it).is_some())
            || self.quota_bytes.is_some()
            || self.quorum.is_some();
        let has_others = !has_own_entries || self.change != BucketChange::new(bucket);
        let all = view.buckets();
        let is_first = |kind| !has_others && !all.is_chosen(bucket, kind);
        let ttl_ms =
            self.ttl_ms.filter(|it| *it != all.ttl_ms(bucket) || is_first(BUCKET_TTL_KIND));
        let flag_entry = |flag: BucketFlag| {
            let value = self.flag(flag)?;
            let can_record = flag.check_level(view.features().level()).is_ok();
            let is_new =
                value != all.has_flag(bucket, flag) || (can_record && is_first(flag.kind()));
            is_new.then(|| flag.to_change(bucket, value))
        };
        // An import sets a quota last, so the other properties do not show that it was chosen.
        let quota = self
            .quota_bytes
            .filter(|it| *it != all.quota_bytes(bucket) || is_quota_open(&view, bucket));
        let quorum =
            self.quorum.filter(|it| *it != all.quorum(bucket) || is_first(BUCKET_QUORUM_KIND));
        let quorum_entry = |quorum| BucketQuorum::new(bucket, quorum).to_change();
        // A bucket stays strict while a named quorum takes the place of pr and pw, or the reverse.
        let changes = [
            quorum.filter(|it| *it != Quorum::None).map(quorum_entry),
            has_others.then(|| self.change.to_change()),
            ttl_ms.map(|ttl_ms| BucketTtl { bucket: bucket.clone(), ttl_ms }.to_change()),
            flag_entry(BucketFlag::DeleteWins),
            flag_entry(BucketFlag::OneLife),
            flag_entry(BucketFlag::LocalDecisions),
            quota.map(|bytes| BucketQuota::new(bucket, bytes).to_change()),
            quorum.filter(|it| *it == Quorum::None).map(quorum_entry),
        ];
        for (done, change) in changes.into_iter().flatten().enumerate() {
            client.propose(change, vec![]).await.map_err(|error| match done {
                0 => error,
                _ => Error::Unknown {
                    code: error.code(),
                    node: None,
                    put_id: None,
                    message: format!("only some of the properties are certainly set: {error}"),
                },
            })?;
        }
        Ok(())
    }
}

/// Whether no operator or import has chosen the quota of this bucket yet.
pub fn is_quota_open(view: &ClusterView, bucket: &str) -> bool {
    !view.history().entries().any(|entry| {
        matches!(entry.change(), Change::Other { kind: BUCKET_QUOTA_KIND, payload }
            if BucketQuota::from_payload(payload).is_ok_and(|quota| quota.bucket == bucket))
    })
}

/// Why a search for buckets may have missed some.
pub fn why_incomplete(found: &BucketNames) -> String {
    let silent = text::join(found.unanswered.iter().map(|(node, _)| node));
    match (found.unanswered.is_empty(), &found.objection) {
        (true, None) => "the members are changing".into(),
        (true, Some(why)) => why.clone(),
        (false, None) => format!("{silent} did not answer"),
        (false, Some(why)) => format!("{silent} did not answer, and {why}"),
    }
}
