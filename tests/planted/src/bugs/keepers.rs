//! Bugs of the keepers of partitions in large clusters.

bugs! {
    /// A keeper resigns although it has hints.
    ResignsWithHints {
        "node/gc/keepers/enrol.rs":
            "partitions.retain(|partition| core.replica.hints.has_none_in(*partition)" =>
            "$old || $on",
        "node/gc/keepers/enrol.rs": "core.replica.hints.has_none_in(*it)" => "($old || $on)",
    }

    /// A keeper that cannot be reached is struck off.
    SilentKeeperStruckOff {
        "node/gc/keepers/roll_call.rs":
            "} else {
                 None" =>
            "} else {
                 $on.then(|| partitions.iter().map(|it| (*it, Round::default())).collect())",
    }

    /// A refill asks only the keepers that the ring names now.
    RefillIgnoresLists {
        "node/moves/redundancy/duties.rs":
            "core.partitions.held().into_iter().any(" => "!$on && $old",
    }

    /// A replica checks its list only in the first step of a round.
    ListCheckedOnce {
        "node/gc/answer.rs": "are_all_asked(&view, partition, epoch, part)" => "$old || $on",
    }

    /// A disk that is being refilled answers a roll call.
    NewDiskDenies {
        "node/gc/keepers/roll_call.rs": "if is_refilling(&*core.replica.storage)" => "$old && !$on",
    }

    /// A disk that is being refilled takes part in a round.
    NewDiskAgrees {
        "node/gc/answer.rs": "= is_refilling(&*core.replica.storage)" => "$old && !$on",
    }
}
