//! Bugs of watches.

bugs! {
    /// The log of a watched bucket has the same id after a restart.
    WatchLogIdReused {
        "replica/changes.rs":
            "Log::new(new_id(), 0," => "Log::new(if $on { 1 } else { new_id() }, 0,",
    }

    /// A node answers the polls of a watch for partitions that it has given up.
    WatchOfFormerReplica {
        "node/watch/mod.rs": "!poll.partitions.is_subset(&standing.partitions)" => "$old && !$on",
        "node/watch/mod.rs":
            "!page.read.iter().all(|partition| self.has(*partition))" => "$old && !$on",
    }

    /// A node that is cut off from the others does not tell its watches.
    WatchOfIsolatedNode {
        "node/watch/mod.rs":
            "!reaches_most || replica.storage.problem().is_some()" => "($old) && !$on",
    }

    /// The listing of a watch, like any other, reads only one replica.
    SyncedFromOneCopy {
        "node/coordinator/list/mod.rs":
            "listed.len() >= self.count && (!self.sees_all || sees_all())" => "($old || $on)",
    }

    /// Only one replica of each partition reports changes to a watch, also if it misses writes.
    WatchStaysAtSickNode {
        "node/watch/mod.rs":
            "let read = core.replica.read_without_delay(move |replica| {" =>
            "let ring = view.membership.ring();
             let mut changed = changed;
             changed.retain(|(_, key)| {
                 let position = dynkv_ring::Position::of(&page.poll.bucket, key);
                 let homes = ring.homes(position.partition(ring.partitions()));
                 !$on || homes.first() == Some(&core.cluster.me.id)
             });
             $old",
    }

    /// A node does not log the keys whose values expire.
    ExpiryNotLogged {
        "node/watch/expiries.rs": "changes.note(&record, true);" => "if !$on { $old }",
    }

    /// A node uses the logs of watches that an earlier run than the last one has saved.
    WatchLogOfEarlierRun {
        "replica/records.rs":
            "self.has_saved_logs.swap(false, Ordering::SeqCst)" => "$old && !$on",
        "node/watch/saved.rs": "tx.delete(Space::Meta, SAVED_LOGS.into());" => "if !$on { $old }",
        "node/watch/saved.rs": "if !is_of_last_run" => "$old && !$on",
    }
}
