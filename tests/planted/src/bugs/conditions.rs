//! Bugs of conditional writes.

bugs! {
    /// A condition is checked against the coordinator's copy alone.
    ConditionWithoutRead {
        "node/coordinator/write/transaction.rs":
            "!store_read(core, context, &write.key, merged).await?" => "!$on && $old",
    }

    /// Conditional writes go to the first home replica although its disk is nearly full.
    FullLeaderKept {
        "node/coordinator/write/condition.rs": "attempt.number > 0" => "$old && !$on",
        "node/coordinator/write/condition.rs":
            "refusal.outcome == dynkv_proto::Outcome::NotDone" => "$old && !$on",
    }

    /// A retry is refused as not done although an earlier attempt may have been applied.
    ConditionAlwaysCertain {
        "node/coordinator/write/transaction.rs":
            "WriteError::Refused { refusal: Refusal::Condition, was_applied }" =>
            "WriteError::Refused { refusal: Refusal::Condition, .. } if $on => {
                 return refusal(core, context, error);
             }
             $old",
    }

    /// A node that has refused the retry of a conditional write still accepts an earlier attempt.
    ConditionOfLateAttempt {
        "replica/put_ids.rs": "if !attempt.is_first {" => "if !attempt.is_first && !$on {",
    }

    /// The retry of a conditional write does not ask the nodes to which it was forwarded.
    ConditionForgetsFormerLeader {
        "node/coordinator/write/retry.rs": "self.possible.extend(receivers);" => "if !$on { $old }",
    }

    /// A node forwards the first attempt of a conditional write after its retry has asked.
    ForwardedAfterRetry {
        "replica/forwards.rs": "return Err(Superseded);" => "if !$on { $old }",
    }

    /// A replica acknowledges a conditional write after it has promised a higher ballot.
    PromiseBroken {
        "replica/promises.rs":
            "self.release(position, claim.ballot) && holds" => "$old || $on",
    }

    /// A replica whose state the leader has not merged acknowledges a conditional write unchecked.
    UnreadReplicaAcknowledges {
        "replica/follow.rs": "seen.includes(state.context()))" => "$old || $on",
    }

    /// A leader needs no promise but its own.
    PromiseOfLeaderAlone {
        "node/coordinator/write/lead.rs":
            "majority(voters.len()) as u8" => "if $on { 1 } else { $old }",
    }

    /// A retry succeeds because its version exists, although another write has won against it.
    RetryWinsBesideRival {
        "node/coordinator/write/lead.rs":
            "if has_rival && !has_won {
                 let message" =>
            "if has_rival && !has_won && !$on {
                 let message",
    }

    /// A conditional write gets its timestamp when it is written, not from its ballot.
    TimeAfterBallot {
        "replica/write.rs":
            "Some((time, _)) if time > latest" =>
            "Some(_) if $on => replica.time_after(latest, replica.env.wall_ms()), $old",
    }

    /// Of two ballots with the same time, that with the higher name takes the promise.
    NameOutbids {
        "replica/promises.rs":
            "promised.0 >= ballot.0" => "if $on { promised >= ballot } else { $old }",
    }

    /// An overtaken leader waits for a replica whose disk hangs.
    OvertakenLeaderWaits {
        "node/coordinator/write/decisions/mod.rs":
            "self.is_overtaken = true;" => "self.is_overtaken = !$on;",
    }

    /// A ballot takes its time from the leader's own clock.
    BallotOfOwnClock {
        "node/coordinator/write/lead.rs":
            "core.dating_ms(core.now())" => "if $on { core.env.wall_ms() } else { $old }",
    }

    /// A leader asks no replica for a promise that comes after a dead one.
    DeadReplicaHidesOthers {
        "node/coordinator/read/decisions/mod.rs":
            "if self.goal.promises.is_some()" =>
            "let next = self.with(|it| it == Home::Unasked).take(1);
             let hides = self.with(|it| it == Home::Awaited).chain(next).any(|it| {
                 it != self.goal.me && !facts.is_reachable(it)
             });
             $old && !($on && hides)",
    }

    /// A fallback decides a write by its hints alone, which it may have delivered since its read.
    ReadLeavesWithHint {
        "replica/write.rs": "for basis in &request.bases {" => "$old if $on { break; }",
    }
}
