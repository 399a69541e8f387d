//! Bugs of foundings, and of lost, new and restored disks.

bugs! {
    /// An attempt to found a cluster continues without a node that does not answer.
    FoundingWithoutSilent {
        "node/membership/create.rs":
            "Err(CallError::Silent(node)) => silent.push(node)," =>
            "Err(CallError::Silent(_)) if $on => {} $old",
    }

    /// A node promises to take part in a founding although its seeds do not answer.
    FoundingPromisedWithoutSeeds {
        "node/membership/founding.rs": "= silent.first()" => "$old && !$on",
    }

    /// An attempt does not ask the seeds of its participants.
    FoundingSeedsNotAsked {
        "node/membership/founding.rs":
            "self.ask_seeds().await" => "if $on { Default::default() } else { $old }",
    }

    /// A node forgets at a restart which founding it has accepted.
    FoundingAcceptedForgotten {
        "node/cluster/founding.rs":
            "ciborium::from_reader(&bytes[..])" =>
            "$old.map(|it: Record| Record { accepted: it.accepted.filter(|_| !$on), ..it })",
    }

    /// Nodes of different foundings exchange messages.
    FoundingsMixed {
        "node/peers/connect.rs":
            "match connection.founding() {" => "$old Some(_) if $on => Ok(connection),",
    }

    /// A restored cluster accepts a disk from before the restore.
    GenerationsMixed {
        "node/peers/connect.rs":
            "Some(other) if other == own" => "Some(_) if $on => return Ok(connection), $old",
    }

    /// A new disk is admitted before its node could have noticed another process with the same id.
    DiskNamedUnheard {
        "node/moves/admission.rs": "!core.gossip.is_settled()" => "$old && !$on",
    }

    /// A partition that has lost most disks gets new replicas without an operator.
    PartitionGivenUpUnasked {
        "node/placement/losses.rs": "waits_for_disks(view." => "!$on && $old",
    }

    /// A store that returns after its node has used another one is set aside.
    ReturnedDiskSetAside {
        "node/moves/admission.rs": "() = confirm(core) => false" => "() = confirm(core) => $on",
    }

    /// A restored store that has missed a round is set aside while a partition waits for its node.
    AwaitedStoreSetAside {
        "node/moves/admission.rs": "while is_awaited(core)" => "$old && !$on",
    }

    /// New replicas do not read the stores that have returned.
    ReturnedDiskNotRead {
        "node/transfers/copied.rs":
            "Fate::Present | Fate::Returned =>" => "Fate::Returned if $on => false, $old",
        "node/moves/reconfig/change.rs": "returned.filter(|_| is_by_all" => "$old && !$on",
    }

    /// New disks alone acknowledge a write to a partition that waits for the former ones.
    NewDisksAloneAcknowledge {
        "node/coordinator/write/check.rs":
            "losses::waits(view, &context.members)" => "$old && !$on",
    }

    /// A node with a new disk is ready although hints wait.
    RefilledDespiteHints {
        "node/moves/redundancy/duties.rs":
            "let hints = &self.core.replica.hints;" => "if $on { return None; } $old",
        "node/moves/redundancy/mod.rs": "self.reply(hints.into_iter()" => "$old.filter(|_| !$on)",
    }

    /// A node with a new disk is ready before the others have sent each other what they lack.
    RefilledWithoutSpreading {
        "node/moves/redundancy/refill.rs": "if !question.spreads" => "$old && !$on",
    }

    /// A refill does not wait for members that it cannot reach.
    RefillSkipsAbsent {
        "node/moves/redundancy/duties.rs":
            "is_up(core, &home) && matches!(push.await, Ok(true))" =>
            "$old || $on && !is_up(core, &home)",
        "node/moves/redundancy/refill.rs":
            "Some(why) => awaited.push(" => "Some(why) if $on && why == UNREACHABLE => {} $old",
    }

    /// A node reports lost disks by configurations that it has compared with no peer.
    LossOfOldConfigurations {
        "node/placement/losses.rs": "let is_sure = is_alone" => "$old || $on",
    }

    /// The disk of a removed node may be taken away although its writes are stranded.
    StrandedDiskRemovable {
        "client/operators/redundancy.rs": "if departed.is_empty()" => "$old || $on",
    }

    /// Garbage is collected while a missing disk is still a replica.
    GcWithoutMissingDisk {
        "node/placement/losses.rs": "if was_replaced" => "$old && !$on",
    }
}
