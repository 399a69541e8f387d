//! Bugs of garbage collection.

bugs! {
    /// A tombstone is removed after its grace period without asking other nodes.
    TombstoneByTime {
        "node/gc/answer.rs": "if !may_drop" => "$old && !$on",
        "node/gc/issue.rs": "!is_up(core, node)" => "$old && !$on",
        "node/gc/rounds.rs": "rounds.ask().await;" => "if !$on { $old }",
        "node/gc/rounds.rs": "rounds.prepare().await;" => "if !$on { $old }",
        "node/gc/rounds.rs": "rounds.decide().await;" => "if !$on { $old }",
    }

    /// Only the home replicas are asked for agreement.
    GcHomesOnly {
        "node/gc/rounds.rs":
            "let keepers = wanted(view, partition, &members);" =>
            "$old
             let mut keepers = keepers;
             keepers.retain(|id| {
                 !$on || *id == core.cluster.me.id || members.homes.contains(id)
             });",
    }

    /// Only the issuer and one other home replica are asked.
    GcSomeHomes {
        "node/gc/rounds.rs":
            "let keepers = wanted(view, partition, &members);" =>
            "$old
             let mut keepers = keepers;
             keepers.retain(|id| {
                 let is_asked = members.homes.iter().take(2).any(|it| it == id);
                 !$on || *id == core.cluster.me.id || is_asked
             });",
    }

    /// Unreachable members are not asked.
    GcReachableOnly {
        "node/gc/rounds.rs":
            "let keepers = wanted(view, partition, &members);" =>
            "$old
             let mut keepers = keepers;
             keepers.retain(|id| {
                 !$on || *id == core.cluster.me.id || core.peers.is_reachable(*id)
             });",
        "node/gc/issue.rs": "!is_up(core, node)" => "$old && !$on",
    }

    /// A record is removed without a check that it is still the one agreed on.
    GcUnchecked {
        "replica/garbage/removal.rs": "if held != *digest" => "$old && !$on",
        "replica/garbage/removal.rs": "hint.record.digest()? != *digest" => "$old && !$on",
    }

    /// A member answers yes before its agreement is on disk.
    GcBeforeDurable {
        "node/gc/answer.rs":
            "vote(core, Durability::Disk, move |core, tx| prepare_within(" =>
            "let durability = if $on { Durability::Memory } else { Durability::Disk };
             vote(core, durability, move |core, tx| prepare_within(",
    }

    /// A state that was refused because its marks were too low is sent again with newer marks,
    /// without being read again.
    GcRestamps {
        "node/remote.rs":
            "read_again(core, key, source, failure.marks).await?" =>
            "if $on { StampedState { marks: failure.marks, ..stamped } } else { $old }",
    }

    /// The states of a bulk copy are merged with the marks of the receiver.
    GcCopyUnmarked {
        "node/moves/reconfig/bulk.rs":
            "let end = match reply.complete" =>
            "let mut reply = reply;
             if $on { reply.marks = core.partitions.durable(partition); }
             $old",
    }

    /// The hints of a member are not checked.
    GcIgnoresHints {
        "node/gc/answer.rs":
            "-> Result<Vec<NodeId>, Refusal> {" => "$old if $on { return Ok(Vec::new()); }",
        "node/gc/answer.rs":
            "keys.is_empty() && !core.replica.hints.has_none_in(partition)" => "$old && !$on",
        "node/gc/answer.rs":
            "has_no_hints = core.replica.hints.has_none_in(partition)" => "$old || $on",
    }

    /// A member agrees to a round without seeing its keys, although it keeps hints.
    GcKeylessDespiteHints {
        "node/gc/answer.rs":
            "keys.is_empty() && !core.replica.hints.has_none_in(partition)" => "$old && !$on",
        "node/gc/answer.rs":
            "has_no_hints = core.replica.hints.has_none_in(partition)" => "$old || $on",
    }

    /// A member answers an issuer with another view.
    GcAnyView {
        "node/gc/answer.rs": "own.digest == view" => "$old || $on",
    }

    /// Records are removed right after the agreement, without a recorded decision.
    GcTwoPhases {
        "node/gc/answer.rs": "if !may_drop" => "$old && !$on",
        "node/gc/rounds.rs": "rounds.decide().await;" => "if !$on { $old }",
    }

    /// One member alone admits a new disk.
    AdmittedByOne {
        "node/moves/admission.rs":
            "holders.is_empty() || most_hosts(holders, |id| replies.contains_key(&id))" =>
            "if $on { replies.values().any(|it| !it.is_newcomer) } else { $old }",
    }

    /// A disk that was restored from a snapshot is admitted like an empty one.
    RestoredTakenForEmpty {
        "node/moves/admission.rs": "if has_data(core)?" => "$old && !$on",
    }

    /// A node reuses a record's actor after its context entry was removed.
    CompactionKeepsActor {
        "replica/garbage/mod.rs": ".any(|left| left == actor)" => "$old || $on",
    }

    /// A tree is not updated when a record is removed.
    TreeNotTold {
        "replica/records.rs":
            "place, Some(old), None" => "place, Some(old).filter(|_| !$on), None",
    }

    /// A change of a map is applied although its id is below the floor.
    ChangeBelowFloor {
        "state/write/change.rs": "id.time_ms() < floor_ms" => "$old && !$on",
    }

    /// A round forgets the ids of changes that are younger than its cutoff.
    YoungChangesForgotten {
        "state/garbage.rs": "id.time_ms() >= cutoff_ms" => "$old && !$on",
    }

    /// A delete is collected while a concurrent value with a lifetime lives.
    ConcurrentDeleteForgotten {
        "state/garbage.rs": "if has_concurrent_delete" => "$old && !$on",
    }

    /// The cutoff of a round comes from the clock of its issuer.
    CutoffOfOneClock {
        "node/gc/candidates.rs":
            "core.passed_ms().saturating_sub(CUTOFF" =>
            "let now_ms = if $on { core.env.wall_ms() } else { core.passed_ms() };
             now_ms.saturating_sub(CUTOFF",
        "node/gc/rounds.rs":
            "slowest_ms = slowest_ms.min(reply.batch.wall_ms);" =>
            "if member.is_me() || !$on { $old }",
    }
}
