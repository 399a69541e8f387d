//! Answers `dyn compact`: the store writes its files anew.

use dynkv_datadir::{folder::DataDir, torn};
use dynkv_proto::{Compact, CompactReply};

use crate::core::Core;

/// Requests a run, or tells how far one has come.
pub(super) fn compact(core: &Core, request: &Compact) -> CompactReply {
    let run = core.replica.storage.rewrite(request.number);
    let store = core.data_dir.lock().as_ref().map(DataDir::store);
    let kept = store.iter().flat_map(|store| torn::all_files(store));
    let mut reply = CompactReply::default();
    reply.number = run.number;
    reply.done_bytes = run.done_bytes;
    reply.total_bytes = run.total_bytes;
    reply.has_ended = run.outcome.is_some();
    reply.failure = run.outcome.and_then(Result::err);
    reply.kept_files = kept.map(|path| path.display().to_string()).collect();
    reply
}
