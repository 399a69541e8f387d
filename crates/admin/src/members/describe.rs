//! Changes of the history, as text and as JSON.

use dynkv_client::proto::{
    BUCKET_CHANGE_KIND, BUCKET_QUORUM_KIND, BUCKET_QUOTA_KIND, BUCKET_TTL_KIND, BucketChange,
    BucketFlag, BucketQuorum, BucketQuota, BucketTtl, Feature, KEEPERS_LIMIT_KIND,
    REGIONS_READY_KIND, RecoveryChange, Revocation,
};
use dynkv_client::ring::{Change, Layout, Member};
use serde::Serializer;
use serde_json::{Value, json};

use crate::text;

/// A change as a short sentence.
pub fn text(change: &Change) -> String {
    match Layout::of(change) {
        Some(Layout::Replicas(n)) => {
            return format!("each partition gets {}", text::count(n.into(), "replica"));
        }
        Some(Layout::Regions(zones)) => {
            let zones = zones.iter().map(|(zone, region)| format!("{zone} in {region}"));
            return format!("zones get their regions: {}", text::join(zones));
        }
        _ => {}
    }
    match change {
        Change::Other { kind: REGIONS_READY_KIND, .. } => "the regions are ready".into(),
        Change::Other { kind: KEEPERS_LIMIT_KIND, .. } => {
            "limit each partition to its keepers".into()
        }
        Change::Create(founding) => {
            format!(
                "cluster {} is founded: {}, {} replicas, by {}",
                founding.cluster,
                text::count(founding.partitions.get().into(), "partition"),
                founding.replicas,
                text::join(founding.members.iter().map(|member| member.id))
            )
        }
        Change::Join(member) => format!("{} joins ({})", member.id, properties(member)),
        Change::Leave(node) => format!("{node} leaves"),
        Change::Left(node) => format!("{node} has left"),
        Change::Remove(node) => format!("{node} is removed"),
        Change::Replace { old, new } => {
            format!("{} takes the place of {old} ({})", new.id, properties(new))
        }
        Change::Weight { node, weight } => format!("{node} gets weight {weight}"),
        Change::Place { node, zone, host } => {
            let place = Member::new(*node).with_zone(zone).with_host(host);
            format!("{node} is in {}", domains(&place))
        }
        Change::Disk { node, disk } => format!("{node} stores on disk {disk:016x}"),
        Change::Other { kind, payload } => {
            match (properties_in(change), Feature::enabled_by(change)) {
                (Some((bucket, set)), _) => {
                    let set = set.into_iter().map(|(name, value)| format!("{name}={value}"));
                    format!("bucket {bucket}: {}", set.collect::<Vec<_>>().join(" "))
                }
                (None, Some(change)) => format!("the feature {} is enabled", change.name),
                (None, None) => {
                    recovery(change).or_else(|| revocation(change)).unwrap_or_else(|| {
                        format!(
                            "a change of kind {kind} ({}), which only newer versions know",
                            text::bytes(payload.len() as u64)
                        )
                    })
                }
            }
        }
    }
}

fn properties(member: &Member) -> String {
    format!("weight {}, {}", member.weight, domains(member))
}

fn domains(member: &Member) -> String {
    match member.host.as_str() {
        "" => format!("zone {}", member.zone_name()),
        host => format!("zone {}, host {host}", member.zone_name()),
    }
}

/// The change of a bucket's properties, if `change` is one.
pub fn bucket(change: &Change) -> Option<BucketChange> {
    match change {
        Change::Other { kind: BUCKET_CHANGE_KIND, payload } => {
            BucketChange::from_payload(payload).ok()
        }
        _ => None,
    }
}

/// The bucket whose properties or lifetime `change` sets, and their new values.
fn properties_in(change: &Change) -> Option<(String, Vec<(&'static str, String)>)> {
    if let Change::Other { kind: BUCKET_TTL_KIND, payload } = change {
        let BucketTtl { bucket, ttl_ms } = BucketTtl::from_payload(payload).ok()?;
        return Some((bucket, vec![("ttl", text::ttl(ttl_ms))]));
    }
    if let Some((flag, bucket, value)) = BucketFlag::set_by(change) {
        return Some((bucket, vec![(flag.name(), value.to_string())]));
    }
    if let Change::Other { kind: BUCKET_QUOTA_KIND, payload } = change {
        let change = BucketQuota::from_payload(payload).ok()?;
        return Some((change.bucket, vec![("quota", text::quota(change.quota_bytes))]));
    }
    if let Change::Other { kind: BUCKET_QUORUM_KIND, payload } = change {
        let change = BucketQuorum::from_payload(payload).ok()?;
        return Some((change.bucket, vec![("quorum", change.quorum.to_string())]));
    }
    bucket(change).map(|change| (change.bucket.clone(), set_properties(&change)))
}

fn recovery(change: &Change) -> Option<String> {
    Some(match RecoveryChange::from_change(change)? {
        RecoveryChange::Returned { node, was, disk } => {
            format!("disk {was:016x} of {node} has returned, as {disk:016x}")
        }
        RecoveryChange::LossAccepted(disks) => {
            let nodes: Vec<&str> = disks.iter().map(|disk| disk.node.as_ref()).collect();
            format!("the former disks of {} are given up", nodes.join(", "))
        }
        RecoveryChange::Restored(number) => format!("restored, as generation {number}"),
        RecoveryChange::RestoredFrom { generation, set, .. } => {
            format!("generation {generation} comes from the snapshots of set {set:016x}")
        }
        _ => return None,
    })
}

fn revocation(change: &Change) -> Option<String> {
    Revocation::from_change(change).map(|revocation| format!("revoked: {revocation}"))
}

fn set_properties(change: &BucketChange) -> Vec<(&'static str, String)> {
    let number = |value: &Option<u8>| value.map(|value| value.to_string());
    let size = |value: &Option<u32>| value.map(|value| value.to_string());
    let all = [
        ("r", number(&change.r)),
        ("w", number(&change.w)),
        ("dw", number(&change.dw)),
        ("pr", number(&change.pr)),
        ("pw", number(&change.pw)),
        ("conflict", change.conflict.map(|conflict| conflict.to_string())),
        ("key_bytes_max", size(&change.key_bytes_max)),
        ("value_bytes_max", size(&change.value_bytes_max)),
        ("siblings_max", size(&change.siblings_max)),
        ("grace_ms", change.grace_ms.map(|grace_ms| grace_ms.to_string())),
        ("require_context", change.require_context.map(|required| required.to_string())),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

fn member_json(member: &Member) -> Value {
    json!({"node": member.id, "weight": member.weight, "zone": member.zone_name(), "host": member.host})
}

pub(super) fn serialize<S: Serializer>(changes: &[Change], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(changes.iter().map(as_json))
}

/// A change, with its kind in `"change"`.
pub fn as_json(change: &Change) -> Value {
    let of_member = |kind: &str, member: &Member| {
        let mut value = member_json(member);
        value["change"] = kind.into();
        value
    };
    match change {
        Change::Create(founding) => json!({
            "change": "create",
            "cluster": founding.cluster,
            "partitions": founding.partitions.get(),
            "replicas": founding.replicas,
            "members": founding.members.iter().map(member_json).collect::<Vec<_>>(),
        }),
        Change::Join(member) => of_member("join", member),
        Change::Leave(node) => json!({"change": "leave", "node": node}),
        Change::Left(node) => json!({"change": "left", "node": node}),
        Change::Remove(node) => json!({"change": "remove", "node": node}),
        Change::Replace { old, new } => {
            let mut value = of_member("replace", new);
            value["old"] = old.to_string().into();
            value
        }
        Change::Weight { node, weight } => {
            json!({"change": "weight", "node": node, "weight": weight})
        }
        Change::Place { node, zone, host } => {
            json!({"change": "place", "node": node, "zone": zone, "host": host})
        }
        Change::Disk { node, disk } => {
            json!({"change": "disk", "node": node, "disk": format!("{disk:016x}")})
        }
        Change::Other { kind, payload } => {
            match (properties_in(change), Feature::enabled_by(change)) {
                (Some((bucket, set)), _) => {
                    let set = set.into_iter().map(|(name, value)| (name.to_owned(), value.into()));
                    json!({"change": "bucket", "bucket": bucket, "set": Value::Object(set.collect())})
                }
                (None, Some(change)) => {
                    json!({"change": "feature", "feature": change.name, "number": change.number, "since": change.since})
                }
                (None, None) => match Layout::of(change) {
                    Some(Layout::Replicas(n)) => json!({"change": "replicas", "replicas": n}),
                    Some(Layout::Regions(zones)) => json!({"change": "regions", "zones": zones}),
                    _ => {
                        json!({"change": "other", "kind": kind, "bytes": payload.len(), "text": text(change)})
                    }
                },
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::Feature;

    use super::*;

    #[test]
    fn changes_read_as_sentences() {
        let node = "n4".parse().unwrap();
        let new = Member::new(node).with_zone("b").with_host("h7");
        let mut carts = BucketChange::new("carts");
        carts.set("r", "1").unwrap();
        carts.set("conflict", "lww").unwrap();
        carts.set("grace_ms", "60000").unwrap();
        for (change, expected, kind) in [
            (Change::Join(new.clone()), "n4 joins (weight 1, zone b, host h7)", "join"),
            (
                Change::Replace { old: "n1".parse().unwrap(), new },
                "n4 takes the place of n1 (weight 1, zone b, host h7)",
                "replace",
            ),
            (
                Change::Place { node, zone: String::new(), host: String::new() },
                "n4 is in zone default",
                "place",
            ),
            (Change::Disk { node, disk: 10 }, "n4 stores on disk 000000000000000a", "disk"),
            (
                Feature::from_number(1).unwrap().to_change(),
                "the feature moving is enabled",
                "feature",
            ),
            (
                BucketTtl { bucket: "b".into(), ttl_ms: Some(60_000) }.to_change(),
                "bucket b: ttl=1m",
                "bucket",
            ),
            (carts.to_change(), "bucket carts: r=1 conflict=lww grace_ms=60000", "bucket"),
            (
                Change::Other { kind: 300, payload: vec![0; 5] },
                "a change of kind 300 (5 B), which only newer versions know",
                "other",
            ),
        ] {
            assert_eq!(text(&change), expected);
            assert_eq!(as_json(&change)["change"], kind);
        }
        let other = as_json(&Change::Other { kind: 300, payload: vec![0; 5] });
        assert!(other["kind"] == 300 && other["bytes"] == 5, "{other}");
        assert_eq!(as_json(&Change::Disk { node, disk: 10 })["disk"], "000000000000000a");
        assert_eq!(as_json(&Change::Left(node))["change"], "left");
    }
}
