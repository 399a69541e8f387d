//! Copies a partition in bulk to a node that has few of its records.
//!
//! A comparison costs several messages, index lookups and a transaction for each state. That pays
//! off only if most states are equal. So a node that has less than half of a partition first reads
//! all records of one member in the order of their names, in large pieces. Then it compares as
//! usual, and so finds what was written or deleted behind the copy.
//!
//! # Invariants
//!
//! **A copy proves nothing.** Only a comparison makes a partition count as copied, and only the
//! copy from sealed members makes this node a replica. A record that is missing in a piece, for
//! example because it is damaged or the position was wrong, costs time and no data.
//!
//! **A piece is merged like any other states.** The responder takes its marks of garbage collection
//! before it reads the first record. The receiver checks them in each transaction that merges
//! records. If it has promised a later round meanwhile, it refuses them and requests them again.
//!
//! **The position is written with the records.** It is the name of the last one, and has the same
//! meaning on every member. So a copy continues after a restart of either node, and from another
//! member.
//!
//! The storage engine can also ingest sorted files. But it cannot add the records and their index
//! entries at once, and it blocks all writes for each file.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use dynkv_net::Class;
use dynkv_proto::{
    CopyRecords, CopyRecordsReply, Failure, FailureCode, Frame, put_copied, take_copied, value_hash,
};
use dynkv_replica::{
    Replica,
    copied::CopyProgress,
    partitions::MergeError,
    record::{Incoming, Key, Record, name_of, parse_name, partition_prefix},
};
use dynkv_ring::{NodeId, PartitionId};
use dynkv_store::{Space, StorageError};
use futures_util::future::{OptionFuture, join};

use crate::{
    background::{Work, turn},
    moves::reconfig::service::Reconfiguration,
    peers::PeerError,
    placement::can_wait,
    repair::anti_entropy::CompareError,
};

/// The length of a piece without clients; beside clients it is an eighth. A node has one piece in
/// memory and one in transit for each partition that it copies.
const PIECE_BYTES: usize = 1024 * 1024;

/// Partitions that a node copies in bulk at once.
pub(super) const BULK_COPIES_MAX: usize = 4;

/// Limits for the records merged in one transaction, and for their bytes.
const MERGED_MAX: (usize, u64) = (256, 1024 * 1024);

/// The same while clients are active: their writes wait a quarter of a millisecond.
const MERGED_BESIDE_CLIENTS_MAX: (usize, u64) = (8, 32 * 1024);

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A piece of a partition, with a verified checksum.
struct Piece {
    reply: CopyRecordsReply,
    body: Bytes,
}

impl Reconfiguration {
    /// Copies the records of a partition from `peer`, unless this node has most of them. Continues
    /// where an earlier copy has ended.
    pub(super) async fn copy_in_bulk(
        &self,
        peer: NodeId,
        partition: u32,
    ) -> Result<(), CompareError> {
        let core = &self.core;
        let _permit = self.bulk_copies.acquire().await;
        let begun_at = core.replica.copied_through(partition)?;
        let have = core.replica.trees.ready(partition).map_or(0, |tree| tree.len());
        let first = self.fetch_piece(peer, partition, begun_at.clone().unwrap_or_default()).await;
        let piece = match first {
            // The comparison copies everything, only slower.
            Err(PeerError::Refused(failure)) if failure.code == FailureCode::Storage => {
                return Ok(());
            }
            first => first.map_err(|error| CompareError::of_peer(peer, error))?,
        };
        if begun_at.is_none() && have > piece.reply.records / 2 {
            return Ok(());
        }
        core.replica.trees.begin_copy(partition, piece.reply.records);
        let copied = self.copy_pieces(peer, partition, piece).await;
        core.replica.trees.end_copy(partition);
        copied
    }

    /// Merges `piece` and fetches the remaining ones.
    async fn copy_pieces(
        &self,
        peer: NodeId,
        partition: u32,
        mut piece: Piece,
    ) -> Result<(), CompareError> {
        loop {
            // The next piece travels while this one is merged.
            let through = piece.reply.through.0.clone();
            let next = (!piece.reply.complete).then(|| self.fetch_piece(peer, partition, through));
            let (merged, next) =
                join(self.merge_piece(peer, partition, piece), OptionFuture::from(next)).await;
            merged?;
            match next {
                Some(next) => piece = next.map_err(|error| CompareError::of_peer(peer, error))?,
                None => return Ok(()),
            }
        }
    }

    async fn fetch_piece(
        &self,
        peer: NodeId,
        partition: u32,
        after: Bytes,
    ) -> Result<Piece, PeerError> {
        let core = &self.core;
        self.transfers.limit.free().await;
        // If too much work waits already, this piece is not what makes the difference.
        let _permit = core.background.permit(Work::Joining).await;
        let request = CopyRecords {
            partition,
            after: after.clone().into(),
            marks: core.partitions.announced(partition),
            bytes_max: core.background.piece(PIECE_BYTES) as u32,
        };
        let frame = Frame::new(&request, Bytes::new());
        let (reply, body) = core
            .peers
            .request::<CopyRecordsReply>(peer, Class::Background, frame, CALL_TIMEOUT)
            .await?;
        self.transfers.limit.spend(body.len() as u64);
        // Both nodes share the processor, so a copy at full speed would slow down the peer's
        // clients.
        if reply.has_clients && core.cluster.addresses.is_on_this_machine(&peer) {
            core.background.note_request();
        }
        let wrong = |reason: &str| dynkv_proto::DecodeError::Body { reason: reason.into() };
        if value_hash(&body) != reply.checksum {
            core.metrics.transfer_pieces_damaged.inc();
            return Err(wrong("the piece of a partition fails its checksum").into());
        }
        if !reply.complete && reply.through.0 <= after {
            return Err(wrong("the piece of a partition does not follow the last one").into());
        }
        core.metrics.transfer_pieces.inc();
        Ok(Piece { reply, body })
    }

    async fn merge_piece(
        &self,
        peer: NodeId,
        partition: u32,
        Piece { reply, mut body }: Piece,
    ) -> Result<(), CompareError> {
        let core = &self.core;
        let view = core.cluster.view();
        let partitions = view.membership.partitions();
        let end = match reply.complete {
            true => CopyProgress::Complete,
            false => CopyProgress::Through(reply.through.0),
        };
        let mut more = true;
        while more {
            let mut records = Vec::new();
            let mut bytes = 0;
            let (records_max, bytes_max) = match core.background.has_clients() {
                true => MERGED_BESIDE_CLIENTS_MAX,
                false => MERGED_MAX,
            };
            while records.len() < records_max && bytes < bytes_max {
                turn().await;
                let taken = take_copied(&mut body);
                let Some((name, state)) =
                    taken.map_err(|error| CompareError::answer(peer, error))?
                else {
                    more = false;
                    break;
                };
                let key = parse_name(&name)
                    .filter(|(bucket, _)| dynkv_proto::check_bucket_name(bucket).is_ok())
                    .map(|(bucket, key)| Key::new(bucket, key, partitions))
                    .filter(|key| key.partition == PartitionId(partition))
                    .ok_or_else(|| {
                        CompareError::answer(peer, "a record does not belong to the partition")
                    })?;
                bytes += state.len() as u64;
                // The comparison finds damaged states again.
                if let Ok(incoming) = Incoming::verify(state, reply.marks) {
                    records.push((key.at(), incoming, view.buckets.get(&key.bucket).conflict));
                }
            }
            let count = records.len() as u64;
            let progress = if more { CopyProgress::Same } else { end.clone() };
            let merged = core.replica.merge_copied(partition, records, progress).await;
            let busy = merged.map_err(|error| match error {
                MergeError::Storage(error) => CompareError::Storage(error),
                refused => CompareError::Peer { peer, reason: refused.to_string() },
            })?;
            core.background.charge_piece(Work::Joining, busy);
            core.metrics.states_pulled.inc_by(count);
            self.transfers.count_received(peer, PartitionId(partition), count, bytes);
        }
        Ok(())
    }

    /// Answers with the next records of a partition.
    pub(crate) async fn answer_copy_records(
        &self,
        from: NodeId,
        request: CopyRecords,
    ) -> Result<(CopyRecordsReply, Bytes), Failure> {
        let core = &self.core;
        core.cluster.serving(&core.cluster.view())?;
        let work = match can_wait(core, PartitionId(request.partition), from) {
            true => Work::AnswerJoining,
            false => Work::AnswerRepair,
        };
        let _permit = core.background.permit(work).await;
        core.background.measure(work, self.read_piece(work, request)).await
    }

    async fn read_piece(
        &self,
        work: Work,
        request: CopyRecords,
    ) -> Result<(CopyRecordsReply, Bytes), Failure> {
        let core = &self.core;
        let CopyRecords { partition, after, marks: theirs, bytes_max } = request;
        let failure = |error: &dyn std::error::Error| {
            let message = format!("node {}: {error}", core.cluster.me.id);
            Failure::not_done(FailureCode::Storage, message)
        };
        let table = &core.partitions;
        // Either side may have an old disk, and detects it here.
        table.promise_if_behind(partition, &theirs).await.map_err(|error| failure(&error))?;
        // Marks that are too low cost a retry, marks that are too high let removed versions return.
        let marks = table.durable(partition);
        let bytes_max = core.background.piece(PIECE_BYTES).min(bytes_max as usize).max(1);
        let read =
            move |replica: &Arc<Replica>| read_records(replica, partition, &after, bytes_max);
        let Records { body, through, complete, checksum } =
            core.read_apart(work, read).await.flatten().map_err(|error| failure(&error))?;
        // If the partition was given up meanwhile, records may be missing.
        if !core.partitions.holds(partition) {
            let message =
                format!("node {} does not hold partition {partition} any more", core.cluster.me.id);
            return Err(Failure::not_done(FailureCode::Stale, message));
        }
        let reply = CopyRecordsReply {
            marks,
            through: through.into(),
            complete,
            checksum,
            records: core.replica.trees.ready(partition).map_or(0, |tree| tree.len()),
            has_clients: core.background.has_clients(),
        };
        core.metrics.tree_message_sent(body.len());
        Ok((reply, body))
    }
}

/// The next records of a partition, as they are sent.
struct Records {
    body: Bytes,
    /// The name of the last one.
    through: Bytes,
    /// Whether there are no more.
    complete: bool,
    checksum: u64,
}

/// Reads the records after the name `after`, until there are `bytes_max` bytes.
///
/// It does not verify the values, because the receiver does. The comparison that follows asks again
/// for damaged ones, and this node finds out then.
fn read_records(
    replica: &Replica,
    partition: u32,
    after: &[u8],
    bytes_max: usize,
) -> Result<Records, StorageError> {
    let prefix = partition_prefix(PartitionId(partition));
    let after = Bytes::from([&prefix[..], after].concat());
    let (mut body, mut last, mut complete) = (BytesMut::new(), after.clone(), true);
    replica.storage.scan(Space::Records, &prefix, &after, &mut |record_key, value| {
        if record_key == after {
            return ControlFlow::Continue(());
        }
        if body.len() >= bytes_max {
            complete = false;
            return ControlFlow::Break(());
        }
        match Record::decode(value) {
            Ok(record) => put_copied(&mut body, &name_of(&record_key), &record.state),
            Err(StorageError::Newer { .. }) => {}
            Err(_) => replica.damaged.note(&record_key),
        }
        last = record_key;
        ControlFlow::Continue(())
    })?;
    let body = body.freeze();
    Ok(Records { checksum: value_hash(&body), body, through: name_of(&last), complete })
}
