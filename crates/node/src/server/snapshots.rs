//! Passes the requests about snapshots, and about stores that were set aside, to their service.

use std::sync::Arc;

use bytes::Bytes;
use dynkv_net::Responder;
use dynkv_proto::{
    CreateSnapshot, Failure, Frame, Message, Snapshots, StoresAside, TakeSnapshot, kinds,
};

use super::answer::decode;
use crate::{moves::redundancy::RedundancyWatch, snapshots::SnapshotService, tasks};

/// Answers in a new task, because each of these requests waits for the disk.
pub(super) fn handle(
    snapshots: &Arc<SnapshotService>,
    redundancy: &Arc<RedundancyWatch>,
    frame: Frame,
    responder: Responder,
) {
    let (snapshots, redundancy) = (snapshots.clone(), redundancy.clone());
    tasks::spawn(async move {
        let answered = answer(snapshots, &redundancy, &frame).await;
        responder.send(answered.unwrap_or_else(bare));
    });
}

fn bare(reply: impl Message) -> Frame {
    Frame::new(&reply, Bytes::new())
}

async fn answer(
    snapshots: Arc<SnapshotService>,
    redundancy: &RedundancyWatch,
    frame: &Frame,
) -> Result<Frame, Failure> {
    match frame.kind {
        kinds::FREEZE => snapshots.freeze(decode(frame)?).await.map(bare),
        kinds::CREATE_SNAPSHOT => {
            let CreateSnapshot { name } = decode(frame)?;
            snapshots.create(TakeSnapshot::new(name, 0, Vec::new())).await.map(bare)
        }
        kinds::TAKE_SNAPSHOT => snapshots.create(decode(frame)?).await.map(bare),
        kinds::SNAPSHOTS => {
            decode::<Snapshots>(frame)?;
            snapshots.list().await.map(bare)
        }
        kinds::STORES_ASIDE => {
            decode::<StoresAside>(frame)?;
            snapshots.stores_aside().await.map(bare)
        }
        kinds::BEGIN_FETCH => snapshots.begin_fetch(decode(frame)?).await.map(bare),
        kinds::FETCH_PIECE => {
            let (reply, piece) = snapshots.fetch_piece(decode(frame)?).await?;
            Ok(Frame::new(&reply, piece))
        }
        kinds::END_FETCH => snapshots.end_fetch(decode(frame)?).await.map(bare),
        kinds::NOTE_BACKUP => snapshots.note_backup(decode(frame)?).await.map(bare),
        // `decode` refuses any kind but `DELETE_SNAPSHOT`.
        _ => snapshots.delete(decode(frame)?, redundancy.missing_copies()).await.map(bare),
    }
}
