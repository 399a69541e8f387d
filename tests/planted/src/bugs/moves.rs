//! Bugs of the moves of partitions.

bugs! {
    /// A sealed replica still accepts writes.
    NoSealOnWrites {
        "replica/partitions/standing.rs":
            "self.look(partition, |part| part.rules.service())" =>
            "match $old {
                 Service::Sealed(epoch) if $on => Service::At(epoch),
                 service => service,
             }",
        "replica/write.rs":
            "part.rules.service()" =>
            "match $old {
                 dynkv_partition::Service::Sealed(it) if $on => dynkv_partition::Service::At(it),
                 service => service,
             }",
    }

    /// A sealed replica still answers reads.
    NoSealOnReads {
        "replica/partitions/standing.rs":
            "reading.service()" =>
            "match $old {
                 Service::Sealed(epoch) if $on => Service::At(epoch),
                 service => service,
             }",
        "replica/partitions/standing.rs":
            "table.part(partition).rules.end_read(table.disk, reading)" =>
            "match $old {
                 Service::Sealed(epoch) if $on => Service::At(epoch),
                 service => service,
             }",
    }

    /// If a partition moves away from a replica during a read, its answer still counts.
    LateReadCounts {
        "replica/partitions/standing.rs":
            "table.part(partition).rules.end_read(table.disk, reading)" =>
            "match $old { Service::Moved if $on => reading.service(), service => service }",
    }

    /// A reconfiguration proceeds with one seal fewer than necessary.
    SealsOneFewer {
        "node/placement/next_epoch.rs": "has_all_writes = sealed" => "$old + usize::from($on)",
        "node/placement/next_epoch.rs": "stops_requests = sealed" => "$old + usize::from($on)",
    }

    /// A reconfiguration proceeds with seals that stop writes, but not reads.
    SealsForWritesOnly {
        "node/placement/next_epoch.rs":
            "let sealed = sealed.len();" => "$old let r = if $on { w } else { r };",
    }

    /// A reconfiguration proceeds with seals that stop reads, but not writes.
    SealsForReadsOnly {
        "node/placement/next_epoch.rs":
            "let sealed = sealed.len();" => "$old let w = if $on { r } else { w };",
    }

    /// A proposer ignores a configuration that was already accepted.
    AcceptedIgnored {
        "node/moves/reconfig/change.rs":
            "(chosen, aborted) = match promises.accepted" => "$old.filter(|_| !$on)",
    }

    /// The acceptance of one replica decides a configuration.
    DecidedAfterOne {
        "node/moves/reconfig/change.rs":
            "Voters::Members => majority(" => "Voters::Members if $on => 1, $old",
    }

    /// A new replica joins a configuration without reading the sealed replicas.
    JoinedWithoutReading {
        "node/moves/reconfig/copy.rs":
            "let read = sources.iter()" => "$old.take(if $on { 0 } else { usize::MAX })",
    }

    /// When a configuration shrinks, the remaining replicas do not read the sealed ones.
    ShrinkWithoutSync {
        "node/moves/reconfig/change.rs":
            "shrinks(view, &self.members.holders, wanted)" => "$old && !$on",
    }

    /// A replica drops a partition before it has handed it over.
    DroppedWithoutPush {
        "node/moves/reconfig/hand_over.rs": "!self.give(*home, partition).await" => "!$on && $old",
    }

    /// A node drops a partition although it may become its replica.
    DroppedThoughJoining {
        "replica/partitions/voting.rs":
            "is_unchanged() && part.rules.release(epoch)" =>
            "{
                 let rules = &mut part.rules;
                 if $on { rules.load_vote(rules.epoch(), rules.ballot(), 0, rules.holds()); }
                 $old
             }",
    }

    /// A coordinator counts replies from other epochs.
    EpochUnchecked {
        "node/coordinator/quorum.rs": "answered == Standing::At(epoch)" => "$old || $on",
    }

    /// A proposer uses the next configuration before it is decided.
    AdoptedBeforeDecided {
        "node/moves/reconfig/change.rs":
            "let accepted = Accepted { ballot," =>
            "if $on { exchange::adopt(core, vec![decided.clone()]).await; } $old",
    }

    /// Promises and acceptances are not written to disk.
    SealForgotten {
        "replica/partitions/voting.rs":
            "let stored = self.part(partition).stored_vote();" =>
            "$old
             let mut stored = stored;
             if $on { (stored.2, stored.3) = Default::default(); }",
    }

    /// A sealed replica serves again after a while.
    SealTimesOut {
        "node/moves/reconfig/mod.rs":
            "let is_first = members.homes" =>
            "if $on && sealed && impatient_at <= now { core.partitions.unseal(partition.0); }
             $old",
        "replica/partitions/voting.rs":
            "impl Partitions {" =>
            "$old
             pub fn unseal(&self, partition: u32) {
                 let mut table = self.table.write();
                 table.version += 1;
                 let Part { rules, accepted, .. } = table.part_mut(partition);
                 rules.load_vote(rules.epoch(), None, rules.joining(), rules.holds());
                 *accepted = None;
             }",
    }

    /// A put that restarts in a new configuration keeps the acknowledgements of the old one.
    AcknowledgementsKept {
        "node/coordinator/write/replicate.rs":
            "local = replication.restart();" =>
            "if $on {
                 let got = quorum.got();
                 need.replicas = need.replicas.saturating_sub(got.replicas);
                 need.durable = need.durable.saturating_sub(got.durable);
                 need.homes = need.homes.saturating_sub(got.homes);
             }
             $old",
    }

    /// A new replica reads an unsealed replica, if there is one, instead of the sealed ones.
    ReadFromUnsealed {
        "node/moves/reconfig/change.rs":
            "let asked = readers.into_iter()" =>
            "let mut unsealed = self.members.homes.to_vec();
             unsealed.retain(|home| !sealed.contains(home));
             let sealed = if $on && !unsealed.is_empty() { &unsealed[..] } else { sealed };
             $old",
    }

    /// An incomplete transfer is taken for complete.
    TransferTakenForDone {
        "node/moves/reconfig/copy.rs": "Ok(false) => {}" => "_ if $on => return Ok(()), $old",
    }

    /// A leaving node reports at once that it has left.
    LeftAtOnce {
        "node/membership/leave.rs":
            "fn may_leave(core: &Core, view: &View) -> bool {" => "$old if $on { return true; }",
    }
}
