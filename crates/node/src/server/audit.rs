//! Logs each administrative request with its credential and its outcome.

use std::fmt::Debug;

use dynkv_net::{AUDIT_TARGET, Responder};
use dynkv_proto::{
    BUCKET_CHANGE_KIND, BUCKET_DELETE_WINS_KIND, BUCKET_LOCAL_DECISIONS_KIND, BUCKET_ONE_LIFE_KIND,
    BUCKET_QUORUM_KIND, BUCKET_QUOTA_KIND, BUCKET_TTL_KIND, BucketChange, BucketDeleteWins,
    BucketLocalDecisions, BucketOneLife, BucketQuorum, BucketQuota, BucketTtl, Create,
    CreateSnapshot, DrainHints, FEATURE_CHANGE_KIND, Failure, Feature, Frame, LimitTransfers,
    Message, Outcome, Propose, RecoveryChange, Repair, Restore, Revocation, SetBackgroundShare,
    Verify, kinds,
};
use dynkv_ring::{Change, Entry};

/// The most characters of a request in the log.
const TEXT_MAX: usize = 4096;

/// Logs `request` when it is answered.
pub(super) fn log(request: &Frame, responder: &mut Responder) {
    let change: String = describe(request).chars().take(TEXT_MAX).collect();
    responder.on_answer(move |by, answer| {
        let failure = answer.message::<Failure>().ok();
        let outcome = match failure.as_ref().map(|failure| failure.outcome) {
            None => "done",
            Some(Outcome::NotDone) => "not_done",
            Some(Outcome::Unknown) => "unknown",
        };
        let reason = failure.as_ref().map(|failure| failure.message.as_str());
        tracing::info!(target: AUDIT_TARGET, %by, change, outcome, reason, "administrative change");
    });
}

fn describe(request: &Frame) -> String {
    fn fields<M: Message + Debug>(request: &Frame) -> String {
        request.message::<M>().map_or_else(|error| error.to_string(), |it| format!("{it:?}"))
    }
    match request.kind {
        kinds::PROPOSE => match request.message::<Propose>() {
            Ok(Propose { entry, more, .. }) => {
                let entries = std::iter::once(&entry).chain(&more);
                let entries = entries.filter_map(|blob| Entry::from_bytes(blob).ok());
                entries.map(|entry| of_change(entry.change())).collect::<Vec<_>>().join("; ")
            }
            Err(error) => error.to_string(),
        },
        kinds::CREATE => fields::<Create>(request),
        kinds::DRAIN_HINTS => fields::<DrainHints>(request),
        kinds::REPAIR => fields::<Repair>(request),
        kinds::VERIFY => fields::<Verify>(request),
        kinds::LIMIT_TRANSFERS => fields::<LimitTransfers>(request),
        kinds::SET_BACKGROUND_SHARE => fields::<SetBackgroundShare>(request),
        kinds::CREATE_SNAPSHOT => fields::<CreateSnapshot>(request),
        kinds::TAKE_SNAPSHOT => fields::<dynkv_proto::TakeSnapshot>(request),
        kinds::BEGIN_FETCH => fields::<dynkv_proto::BeginFetch>(request),
        kinds::END_FETCH => fields::<dynkv_proto::EndFetch>(request),
        kinds::NOTE_BACKUP => fields::<dynkv_proto::NoteBackup>(request),
        kinds::DELETE_SNAPSHOT => fields::<dynkv_proto::DeleteSnapshot>(request),
        // Without the key, which may be a secret.
        kinds::RESTORE => match request.message::<Restore>() {
            Ok(restore) => format!("Restore a key of bucket {:?}", restore.change.bucket),
            Err(error) => error.to_string(),
        },
        kinds::STOP_REPAIR => "StopRepair".into(),
        kinds::STOP_VERIFY => "StopVerify".into(),
        kinds::FREEZE => "Freeze".into(),
        kind => format!("a request of kind {kind}"),
    }
}

fn of_change(change: &Change) -> String {
    let decoded = match change {
        Change::Other { kind: BUCKET_CHANGE_KIND, payload } => {
            BucketChange::from_payload(payload).ok().map(|bucket| format!("{bucket:?}"))
        }
        Change::Other { kind: BUCKET_TTL_KIND, payload } => {
            BucketTtl::from_payload(payload).ok().map(|ttl| format!("{ttl:?}"))
        }
        Change::Other { kind: BUCKET_DELETE_WINS_KIND, payload } => {
            BucketDeleteWins::from_payload(payload).ok().map(|change| format!("{change:?}"))
        }
        Change::Other { kind: BUCKET_ONE_LIFE_KIND, payload } => {
            BucketOneLife::from_payload(payload).ok().map(|change| format!("{change:?}"))
        }
        Change::Other { kind: BUCKET_LOCAL_DECISIONS_KIND, payload } => {
            BucketLocalDecisions::from_payload(payload).ok().map(|change| format!("{change:?}"))
        }
        Change::Other { kind: BUCKET_QUOTA_KIND, payload } => {
            BucketQuota::from_payload(payload).ok().map(|quota| format!("{quota:?}"))
        }
        Change::Other { kind: BUCKET_QUORUM_KIND, payload } => {
            BucketQuorum::from_payload(payload).ok().map(|quorum| format!("{quorum:?}"))
        }
        Change::Other { kind: FEATURE_CHANGE_KIND, payload } => {
            Feature::from_payload(payload).ok().map(|it| format!("enable {}", it.name))
        }
        _ => Revocation::from_change(change)
            .map(|revocation| format!("revoke {revocation}"))
            .or_else(|| RecoveryChange::from_change(change).map(|it| format!("{it:?}"))),
    };
    decoded.unwrap_or_else(|| format!("{change:?}"))
}
