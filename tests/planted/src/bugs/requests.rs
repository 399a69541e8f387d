//! Bugs of plain reads and writes, and of their repetitions.

bugs! {
    /// A node reuses a record's actor that an earlier run had chosen.
    ActorReusedAfterRestart {
        "replica/actor.rs": "actor.0 == incarnation" => "($old || $on)",
    }

    /// The incarnation is not renewed after a failed write.
    DotReusedAfterFailedWrite {
        "replica/actor.rs": "fn renew(&self) {" => "$old if $on { return; }",
    }

    /// A node writes all its records and hints under one actor.
    HintSharesActor {
        "replica/actor.rs":
            "self.births.fetch_add(1, Ordering::SeqCst)" => "if $on { 0 } else { $old }",
    }

    /// A timestamp is later than that of the local record, but not than that of the writer's
    /// context.
    TimeIgnoresContext {
        "replica/write.rs":
            "stored.max(request.seen_time)" => "if $on { stored } else { $old }",
    }

    /// After the correction of a clock that was ahead, a node keeps its timestamps in the future.
    TimeStaysAhead {
        "replica/write.rs": "*clock = HybridClock::new();" => "if !$on { $old }",
    }

    /// A put in an `lww` bucket reads no other replica, although its key is from the future.
    FutureKeyUnread {
        "node/coordinator/write/mod.rs":
            "new.facts.clock_ms = Some(new.wall_ms);" => "if !$on { $old }",
    }

    /// A retry whose version exists already is answered without a quorum.
    RetryWithoutQuorum {
        "node/coordinator/write/put.rs":
            "let mut write = Write::new(" =>
            "let mut quorum = quorum;
             if $on && !attempt.is_first { (quorum.w, quorum.dw, quorum.pw) = (1, 0, 0); }
             $old",
    }

    /// A retry does not ask the other home replicas.
    RetryWithoutLookup {
        "node/coordinator/write/mod.rs": "write.new.attempt.is_first" => "($old || $on)",
    }

    /// A retry stores no mark.
    RetryUnmarked {
        "node/coordinator/write/put.rs": ">= Level::SAFETY" => "$old && !$on",
    }

    /// A client accepts the answer to a first attempt, although it has sent a retry.
    FirstAnswerAccepted {
        "client/data/put.rs": "needs_mark: !self.retry" => "$old && !$on",
    }

    /// No answer warns of a possible duplicate.
    DuplicatesUnreported {
        "node/coordinator/write/mod.rs":
            "applied_before || version.receipt.twins" => "($old) && !$on",
    }

    /// A replica with an empty disk counts as proof that a key does not exist.
    EmptyDiskProvesAbsence {
        "node/coordinator/read/mod.rs": "standing == Standing::LacksData" => "$old && !$on",
    }

    /// A fallback stands in for a home replica that is merely slow.
    FallbackForSlowReplica {
        "node/coordinator/read/decisions/mod.rs":
            "waited >= self.goal.hangs_after" => "$old || $on",
        "node/coordinator/write/decisions/mod.rs":
            "waited >= self.goal.hangs_after" => "$old || $on",
    }

    /// A store carries out a change that its coordinator has taken back.
    WithdrawnChangeWritten {
        "replica/write.rs": "if is_withdrawn" => "$old && !$on",
    }

    /// A read is answered with one replica fewer than asked for.
    ReadOneFewer {
        "node/coordinator/read/get.rs":
            "replicas: properties.r" => "$old.saturating_sub($on.into())",
        "node/coordinator/read/get.rs": "homes: properties.pr" => "$old.saturating_sub($on.into())",
    }

    /// The coordinator's own durable acknowledgement comes from memory.
    OwnAckFromMemory {
        "node/coordinator/write/transaction.rs": "properties.dw > 0" => "$old && !$on",
    }

    /// A hint and the copy on its target count as two acknowledgements.
    SlotCountsTwice {
        "quorum/lib.rs":
            "self.of(*node)); }" =>
            "$old
             let hosts = answers.iter().map(|it| it.node);
             if $on { return alloc::collections::BTreeSet::from_iter(hosts).len() as u8; }",
    }

    /// Two hints on one node count as two acknowledgements.
    NodeCountsTwice {
        "quorum/lib.rs": "self.home_beside(fallback.node, homes)" => "$on || $old",
        "quorum/lib.rs":
            "self.of(*node)); }" =>
            "$old
             let slots = answers.iter().map(|it| it.slot);
             if $on { return alloc::collections::BTreeSet::from_iter(slots).len() as u8; }",
    }

    /// A coordinator carries out an attempt after its deadline.
    DeadlineIgnored {
        "node/coordinator/write/late.rs": "= times.deadline_ms.zip(now)" => "$old && !$on",
    }

    /// A first attempt that arrives late asks no other replica about its id.
    RepetitionNotSought {
        "node/coordinator/write/late.rs": "if !new.attempt.is_first" => "$old || $on",
    }

    /// An attempt counts as early by this node's clocks, although it meets a later write.
    StoppedClockTrusted {
        "node/coordinator/write/late.rs": "met.wall_ms()" => "if $on { 0 } else { $old }",
    }

    /// A node forwards a write to the next home replica if the first one is silent.
    ForwardedAgainAfterSilence {
        "node/coordinator/forward.rs": "Err(error) => {" => "Err(_) if $on => {} $old",
    }

    /// A change leaves the old record in the cache.
    CacheKeepsReplaced {
        "replica/cache.rs":
            "inner.changes[group_of(key)].begun += 1;" => "$old if $on { return; }",
    }

    /// The cache takes and serves records that fail their checksums.
    CacheSkipsChecksums {
        "replica/get.rs": "state.is_intact()" => "($old || $on)",
        "replica/get.rs": "!self.damaged.contains(&key.record)" => "$old || $on",
        "replica/get.rs": "&& state.is_ok()" => "&& (state.is_ok() || $on)",
    }

    /// The read before a write takes the cached record, although the disk may have lost it.
    WriteReadsCache {
        "replica/cache.rs": "fn evict(&self, key: &[u8]) {" => "$old if $on { return; }",
    }
}
