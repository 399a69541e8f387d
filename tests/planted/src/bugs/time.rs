//! Bugs of clocks, lifetimes and maps.

bugs! {
    /// A node stamps and hides expiring values by its own clock.
    TimeOfOwnClock {
        "node/core.rs": "self.peers.clocks.now(own_ms)" => "if $on { return Some(own); } $old",
    }

    /// A node that has heard no other clock trusts its own.
    TimeWithoutPeers {
        "node/core.rs": "is_alone().then_some(own)" => "(is_alone() || $on).then_some(own)",
    }

    /// A node that reaches itself through a seed gives its clock a second vote.
    OwnClockIsSampled {
        "node/peers/clocks.rs": "Some(*machine) != own" => "$old || $on",
    }

    /// Each node of a machine gives its clock a vote.
    ClockOfEachNode {
        "node/peers/clocks.rs": ".or_else(by_address)" => "$old.filter(|_| !$on)",
    }

    /// A get shows expired values.
    ExpiredShown {
        "node/coordinator/read/get.rs":
            "let (mut reply, body) =" => "let now_ms = if $on { 0 } else { now_ms }; $old",
    }

    /// A get shows all versions of a key until the last one has expired.
    OneExpiryForKey {
        "node/coordinator/read/get.rs":
            "let (mut reply, body) =" =>
            "let now_ms = if $on && state.visible_at(now_ms).next().is_some() { 0 } else { now_ms };
             $old",
    }

    /// A node frees the bytes of expired values only while all members are up.
    ExpiredBytesWaitForAll {
        "node/space/free.rs":
            "core.cluster.serving(&view).ok()?;" =>
            "let is_up = |id| crate::placement::is_up(core, &id);
             if $on && !view.membership.members().all(|it| is_up(it.member.id)) { return None; }
             $old",
    }

    /// A node frees the values that have expired by its own clock.
    FreedByOwnClock {
        "node/space/free.rs":
            "core.passed_for_majority_ms()?" => "(if $on { core.env.wall_ms() } else { $old })",
    }

    /// A node frees the values that have expired by the clocks that it has heard, however few.
    FreedByHeardClocks {
        "node/space/free.rs":
            "core.passed_for_majority_ms()?" => "(if $on { core.passed_ms() } else { $old })",
    }

    /// A write drops expired versions without reading other replicas.
    ChangeWithoutRead {
        "node/coordinator/write/catch_up.rs":
            "let (limit, majority) =" => "if $on { return Ok(true); } $old",
    }

    /// The same bug lets a node that has missed a window begin a second one.
    WindowWithoutRead {
        "node/coordinator/write/catch_up.rs":
            "let (limit, majority) =" => "if $on { return Ok(true); } $old",
    }

    /// A write with strict quorums drops expired versions although its read has failed.
    StrictChangeAfterFailedRead {
        "node/coordinator/write/catch_up.rs": "if is_strict" => "$old && !$on",
        "node/coordinator/write/catch_up.rs": "matches!(read, Ok(Ok(true)))" => "is_strict || $old",
    }

    /// A write drops expired versions although it has not merged a majority.
    ExpiredDroppedUnread {
        "replica/write.rs": "merged = if has_majority" => "$old || $on",
    }

    /// A map never counts as busy, so it fills up with ids while a member is down.
    MapKeepsEveryId {
        "state/write/change.rs": "map_limits::is_busy(state)" => "$old && !$on",
    }

    /// A touch prolongs a hollow version.
    HollowIsTouched {
        "state/state.rs": "Some(_) if version.is_hollow()" => "$old && !$on",
    }

    /// A node continues the tallies of an earlier run.
    TallyOutlivesRestart {
        "replica/write.rs":
            "*self.actor.insert(chosen)" =>
            "let is_kept = $on && self.request.operation.is_once();
             let chosen = self.actor.filter(|_| is_kept).unwrap_or(chosen);
             $old",
    }

    /// The tallies of earlier runs stay for ever.
    TalliesNeverJoined {
        "node/gc/joins.rs": "let due = &core.replica.due_joins;" => "if $on { return; } $old",
    }
}
