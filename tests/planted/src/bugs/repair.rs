//! Bugs of hints, anti-entropy and damaged records.

bugs! {
    /// A hint is removed when it is sent.
    HintRemovedBeforeAck {
        "node/repair/hints/delivery.rs":
            "let state = if homes.contains(&target)" =>
            "if $on { remove(core, target, queued, Some(stamped.state.clone())).await?; }
             $old",
    }

    /// A hint is removed although it changed after it was sent.
    HintRemovedThoughChanged {
        "replica/hints/queue.rs": "hint.record.state == *delivered" => "$old || $on",
    }

    /// A hint is removed when its target has it in memory.
    HintRemovedOnMemoryAck {
        "node/repair/hints/delivery.rs": "durable: true" => "durable: !$on",
    }

    /// A hint is dropped when its target is no longer a home replica.
    HintOfDepartedDropped {
        "node/repair/hints/delivery.rs":
            "for &home in homes" => "let homes = if $on { &homes[..0] } else { homes }; $old",
    }

    /// Such a hint is delivered to only one of the new home replicas.
    HintToOneSuccessor {
        "node/repair/hints/delivery.rs":
            "for &home in homes" =>
            "let homes = if $on { &homes[..homes.len().min(1)] } else { homes }; $old",
    }

    /// A hint is removed when a new disk has it that is no replica yet.
    HintLeftToNewDisk {
        "node/repair/hints/delivery.rs": ".any(|replica| replica.node == target)" => "$old && !$on",
        "node/repair/hints/delivery.rs": "== Standing::LacksData" => "$old && !$on",
    }

    /// A comparison skips the last of the sixteen subtrees below each root.
    ComparisonSkipsSubtree {
        "node/repair/anti_entropy/pass.rs":
            "Some(handled.map(" =>
            "let bits = u32::from(tree.span().bits());
             found.retain(|it| !$on || (it.position << bits) >> 124 != 15);
             $old",
    }

    /// A record that fails its checksum is reported as absent.
    DamagedReadsAsAbsent {
        "replica/store.rs":
            "if matches!(read, Err(StorageError::Damaged { .. })) {" =>
            "$old if $on { return Ok(None); }",
    }

    /// A damaged record is healed without the copy of a replica whose disk fails.
    FailingDiskCountsAsDamaged {
        "node/repair/heal.rs": "&& is_lost" => "&& (is_lost || $on)",
    }
}
