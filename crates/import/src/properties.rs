//! Gives buckets the properties that they have in an export.

use std::collections::BTreeSet;

use dynkv_admin::bucket::is_quota_open;
use dynkv_admin::nodes::wait_until_known;
use dynkv_admin::text::quota;
use dynkv_admin::{AdminError, text};
use dynkv_client::proto::{
    BUCKET_QUORUM_KIND, BUCKET_TTL_KIND, BucketChange, BucketError, BucketFlag, BucketQuorum,
    BucketQuota, BucketTtl, ChosenQuorums, Conflict, FailureCode, are_regions_ready,
    check_bucket_name,
};
use dynkv_client::{Client, ClusterView, Error};
use dynkv_http::json::{self, plain_text};
use serde_json::{Map, Value};

use super::ndjson::Header;

/// Sets the exported properties that no operator has chosen here, and names them. Warns of
/// those that differ afterwards. If `is_optional`, a client that is no admin only gets the warning.
pub(crate) async fn set(
    client: &Client,
    header: &Header,
    is_optional: bool,
    note: fn(String),
) -> Result<(), AdminError> {
    let view = client.view();
    let is_open = |name: &str, kind| !view.buckets().is_chosen(name, kind);
    let check = |what: String, result: Result<(), Error>| match result {
        Err(error) if is_optional && error.code() == Some(FailureCode::Forbidden) => Ok(()),
        result => result.map_err(AdminError::of(what)),
    };
    let mut changes = Vec::new();
    for properties in &header.buckets {
        let mut change =
            change_of(properties).map_err(|error| AdminError::Invalid(error.to_string()))?;
        if !view.buckets().is_set(&change.bucket) {
            let replicas = view.membership().replicas();
            // A dropped bucket keeps it.
            if view.buckets().iter().any(|(name, _)| name == change.bucket) {
                change.conflict = None;
            }
            lower_quorums(&mut change, replicas, note);
            view.buckets().preview(&change, replicas).map_err(|error| {
                AdminError::Invalid(format!(
                    "bucket {} in the export's first line: {error}",
                    change.bucket
                ))
            })?;
            changes.push(change);
        }
    }
    let mut has_changed = !changes.is_empty();
    // First, because a repeated import leaves a bucket with properties as it is.
    for (bucket, ttl_ms) in &header.ttls_ms {
        if is_open(bucket, BUCKET_TTL_KIND) && view.buckets().ttl_ms(bucket).is_none() {
            let what = format!("import: the ttl of bucket {bucket} must be set first");
            let change = BucketTtl { bucket: bucket.clone(), ttl_ms: Some(*ttl_ms) }.to_change();
            check(what, client.propose(change, vec![]).await.map(drop))?;
            has_changed = true;
        }
    }
    for flag in BucketFlag::ALL {
        for bucket in header.with_flag(flag) {
            if is_open(bucket, flag.kind()) && can_have_flag(&view, bucket, flag) {
                let what = format!("import: {} of bucket {bucket} must be set first", flag.name());
                check(what, client.propose(flag.to_change(bucket, true), vec![]).await.map(drop))?;
                has_changed = true;
            }
        }
    }
    for (bucket, quorum) in &header.quorums {
        // Otherwise the keys are imported all the same, with a warning.
        let can_have = !quorum.is_regional() || are_regions_ready(view.membership());
        if is_open(bucket, BUCKET_QUORUM_KIND)
            && view.buckets().quorum(bucket) == view.buckets().quorum("")
            && can_have
        {
            let what = format!("import: the quorum of bucket {bucket} must be set first");
            let change = BucketQuorum::new(bucket, *quorum).to_change();
            check(what, client.propose(change, vec![]).await.map(drop))?;
            has_changed = true;
        }
    }
    for change in &changes {
        let what = format!(
            "import: the properties of bucket {} must be set first, for which an admin can run `dyn bucket set`",
            change.bucket
        );
        check(what, client.propose(change.to_change(), vec![]).await.map(drop))?;
    }
    if has_changed {
        wait_until_known(client, note).await;
    }
    let left = all_differences(&client.view(), header);
    for (bucket, name, _, exported) in all_differences(&view, header) {
        if !left.iter().any(|it| it.0 == bucket && it.1 == name) {
            note_set(&bucket, name, &exported, note);
        }
    }
    for (bucket, name, here, exported) in left {
        warn(&bucket, name, here, exported, note);
    }
    Ok(())
}

/// Whether the cluster would accept `flag`. Otherwise the keys are imported with a warning.
fn can_have_flag(view: &ClusterView, bucket: &str, flag: BucketFlag) -> bool {
    // A dropped bucket may have kept `lww`, which excludes `delete_wins`.
    let is_excluded =
        flag == BucketFlag::DeleteWins && view.buckets().get(bucket).conflict == Conflict::Lww;
    !is_excluded && flag.check_level(view.features().level()).is_ok()
}

/// Sets the quotas of an export after its keys, because a bucket may have been beyond its quota.
/// Unless the import `has_all_keys`, they wait for its repetition. Warns of quotas that differ.
pub(crate) async fn set_quotas(
    client: &Client,
    header: &Header,
    has_all_keys: bool,
    note: fn(String),
) -> Result<(), AdminError> {
    if header.quotas_bytes.is_empty() {
        return Ok(());
    }
    let (view, mut has_changed) = (client.refresh().await.unwrap_or_else(|_| client.view()), false);
    for (bucket, bytes) in &header.quotas_bytes {
        let (here, exported) = (quota(view.buckets().quota_bytes(bucket)), quota(Some(*bytes)));
        if !takes_quota(&view, header, bucket) {
            warn(bucket, "quota", here, exported, note);
        } else if !has_all_keys {
            note(format!(
                "warning: bucket {} has no quota yet: an import without failures sets quota={exported}",
                text::printable(bucket)
            ));
        } else {
            let change = BucketQuota::new(bucket, Some(*bytes)).to_change();
            match client.propose(change, vec![]).await {
                Ok(_) => {
                    note_set(bucket, "quota", &exported, note);
                    has_changed = true;
                }
                Err(error) if error.code() == Some(FailureCode::Forbidden) => {
                    warn(bucket, "quota", here, exported, note);
                }
                Err(error) => {
                    let what = format!("import: setting quota={exported} of bucket {bucket}");
                    return Err(AdminError::of(what)(error));
                }
            }
        }
    }
    if has_changed {
        wait_until_known(client, note).await;
    }
    Ok(())
}

/// Whether a bucket has never had a quota, so that no operator has removed it, and has the
/// exported properties. An earlier run of the import may have set those.
fn takes_quota(view: &ClusterView, header: &Header, bucket: &str) -> bool {
    let is_as_exported = match header.buckets.iter().find(|it| name_of(it) == bucket) {
        Some(properties) => differences(view, properties).is_empty(),
        None => !view.buckets().is_set(bucket),
    };
    is_as_exported && is_quota_open(view, bucket)
}

/// The change that sets the properties in the JSON form of a bucket.
fn change_of(properties: &Map<String, Value>) -> Result<BucketChange, BucketError> {
    let name = name_of(properties);
    check_bucket_name(&name)?;
    let mut change = BucketChange::new(name);
    for (property, value) in properties.iter().filter(|(property, _)| *property != "bucket") {
        change.set(property, &plain_text(value))?;
    }
    Ok(change)
}

/// The names of the quorums that follow the cluster.
pub(crate) fn unchosen_names(chosen: &ChosenQuorums) -> Vec<&'static str> {
    let quorums = [("r", chosen.r), ("w", chosen.w), ("dw", chosen.dw)];
    quorums.into_iter().filter(|(_, value)| value.is_none()).map(|(name, _)| name).collect()
}

fn name_of(properties: &Map<String, Value>) -> String {
    properties.get("bucket").map(plain_text).unwrap_or_default()
}

/// Fits the quorums of an exported bucket to a cluster with fewer replicas.
fn lower_quorums(change: &mut BucketChange, replicas: u8, note: fn(String)) {
    let BucketChange { bucket, r, w, dw, pr, pw, .. } = change;
    for (name, quorum) in [("r", r), ("w", w), ("dw", dw), ("pr", pr), ("pw", pw)] {
        if let Some(exported) = quorum.filter(|quorum| *quorum > replicas) {
            *quorum = Some(replicas);
            note(format!(
                "warning: bucket {bucket}: {name} is lowered from {exported} to {replicas}, the number of replicas here"
            ));
        }
    }
}

fn note_set(bucket: &str, name: &str, exported: &str, note: fn(String)) {
    let bucket = text::printable(bucket);
    note(format!("bucket {bucket} takes {name}={exported} from the export"));
}

fn warn(bucket: &str, name: &str, here: String, exported: String, note: fn(String)) {
    if here != exported {
        note(format!(
            "warning: bucket {} has {name}={here} here, and {exported} in the export: an admin can change it with `dyn bucket set`",
            text::printable(bucket)
        ));
    }
}

/// The exported properties that a bucket lacks: each name, its value here, and the exported one.
fn differences<'a>(
    view: &ClusterView,
    properties: &'a Map<String, Value>,
) -> Vec<(&'a str, String, String)> {
    let (bucket, replicas) = (name_of(properties), u64::from(view.membership().replicas()));
    let (here, mut found) = (json::bucket(&bucket, view.buckets().get(&bucket)), Vec::new());
    let chosen = change_of(properties).map(|change| ChosenQuorums::default().after(&change));
    let unchosen = chosen.map(|chosen| unchosen_names(&chosen)).unwrap_or_default();
    for (name, exported) in properties.iter().filter(|(it, _)| !unchosen.contains(&it.as_str())) {
        let is_lowered = ["r", "w", "dw", "pr", "pw"].contains(&name.as_str())
            && here[name] == replicas
            && exported.as_u64() > Some(replicas);
        let (here, exported) = (plain_text(&here[name]), plain_text(exported));
        if !is_lowered && here != exported {
            found.push((name.as_str(), here, exported));
        }
    }
    found
}

/// Like [`differences`], with the bucket first, and for all exported properties but quotas.
fn all_differences<'a>(
    view: &ClusterView,
    header: &'a Header,
) -> Vec<(String, &'a str, String, String)> {
    let (buckets, mut all) = (view.buckets(), Vec::new());
    for properties in &header.buckets {
        for (name, here, exported) in differences(view, properties) {
            all.push((name_of(properties), name, here, exported));
        }
    }
    for (bucket, ttl_ms) in &header.ttls_ms {
        all.push((
            bucket.clone(),
            "ttl",
            text::ttl(buckets.ttl_ms(bucket)),
            text::ttl(Some(*ttl_ms)),
        ));
    }
    for (bucket, quorum) in &header.quorums {
        all.push((
            bucket.clone(),
            "quorum",
            buckets.quorum(bucket).to_string(),
            quorum.to_string(),
        ));
    }
    let named = header.buckets.iter().map(name_of).chain(header.with_any_flag().cloned());
    for bucket in named.collect::<BTreeSet<String>>() {
        for flag in BucketFlag::ALL {
            let here = buckets.has_flag(&bucket, flag);
            let exported = header.with_flag(flag).contains(&bucket);
            all.push((bucket.clone(), flag.name(), here.to_string(), exported.to_string()));
        }
    }
    all.retain(|(_, _, here, exported)| here != exported);
    all
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::{BucketProperties, Buckets};

    use super::*;

    #[test]
    fn exported_properties_can_be_set() {
        let properties = BucketProperties { r: 1, siblings_max: 7, ..BucketProperties::default() };
        let change = change_of(json::bucket("b", &properties).as_object().unwrap()).unwrap();
        assert_eq!(Buckets::default().preview(&change, 3).unwrap(), properties);
    }
}
