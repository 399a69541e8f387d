//! Bugs of regions, and of changes of n.

bugs! {
    /// A proposer seals a majority of all replicas, and not of each region.
    SealsIgnoreRegions {
        "node/placement/next_epoch.rs": "if named.is_empty()" => "$old || $on",
    }

    /// The replicas that stay copy only if the total falls, and not if one region shrinks.
    RegionShrinksWithoutSync {
        "node/placement/next_epoch.rs":
            "members.iter().any(|holder| loses(regions.of(&holder.node)))" =>
            "if $on { next.len() < members.len() } else { $old }",
    }

    /// `local` means the region of the coordinator.
    RegionOfCoordinator {
        "node/coordinator/scope.rs":
            "let asked = scope.as_ref()" =>
            "let mut scope = scope;
             if $on && let Some(scope) = &mut scope {
                 Arc::make_mut(scope).region = regions.of(&me).map(String::from);
             }
             $old",
    }

    /// A majority follows from the n of the history.
    MajorityOfHistory {
        "node/coordinator/scope.rs":
            "if demand.majority {" =>
            "if $on && demand.majority {
                 let count = majority(homes.len().min(membership.replicas().into()));
                 groups = groups.at_least(count, homes);
             } else $old",
    }

    /// The numbers of a request are capped at the n of the history.
    CappedAtHistory {
        "node/coordinator/scope.rs":
            "self.members.homes.len() as u8" =>
            "($old).min(if $on { self.view.membership.replicas() } else { u8::MAX })",
    }

    /// A plan may raise n although a bucket stops being strict.
    StrictnessEndsSilently {
        "node/membership/propose.rs":
            "view.buckets.check_plan(&plan).map_err(|error| invalid(error.to_string()))?;" =>
            "if !$on { $old }",
    }

    /// A node that has departed belongs to no region's quorum.
    RegionForgotten {
        "node/coordinator/scope.rs":
            "regions.of(node) != Some(region)" =>
            "$old || $on && self.view.membership.member(node).is_none()",
    }

    /// A conditional write with `majority` ignores the `local` quorum of its bucket.
    ConditionIgnoresRegion {
        "node/coordinator/scope.rs": "majority && envelope.conditional.is_some()" => "$old && !$on",
    }

    /// A `remote` write needs no replica in another region.
    RemoteStaysLocal {
        "node/coordinator/scope.rs": "if demand.remote" => "$old && !$on",
    }

    /// With one replica in each of two regions, a restarted disk needs no confirmation.
    PairUnconfirmed {
        "replica/partitions/seats.rs": "near().count() == 1" => "$old && !$on",
    }

    /// A seal ends only with a majority in each region, even if the replicas stay the same.
    SealWaitsForEachRegion {
        "node/placement/next_epoch.rs":
            "Freshness { regions: Groups::default(), ..self }" => "if $on { self } else { $old }",
    }

    /// A returned store is not read if its region has lost its majority, but the partition has not.
    ReturnedNearDiskNotRead {
        "node/moves/reconfig/change.rs": "!freshness.has_each_region(&left)" => "$old && !$on",
    }

    /// A node exchanges gossip and data with removed nodes.
    RemovedNodesAccepted {
        "node/cluster/removed.rs": "!view.removed.is_empty()" => "$old && !$on",
    }

    /// A node takes the removals of a removed side from any sender.
    SplitSidesMerged {
        "node/cluster/removed.rs": "first_removal.is_none()" => "$old || $on",
    }

    /// A node takes single removals from gossip.
    RemovalsInPieces {
        "node/peers/gossip/screen.rs":
            "new.iter().any(|it| Removals::node_of(it).is_some())" => "$old && !$on",
    }

    /// The replicas of a removed region stay until their successors have copied the partition.
    DeadRegionOutlastsCopies {
        "node/placement/next_epoch.rs": "suffice && view.layouts > 0" => "$old && !$on",
    }
}
