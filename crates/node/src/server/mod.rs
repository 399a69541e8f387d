//! Receives requests, checks their permission, and passes each to its subsystem.

mod access;
mod answer;
mod audit;
mod inspect_key;
mod replica;
mod snapshots;
mod status;

use std::sync::Arc;

use bytes::Bytes;
use dynkv_net::{Handler, PeerName, Responder, Right};
use dynkv_proto::{
    ChangeMap, Clock, DrainHints, Failure, FailureCode, Frame, GcAskBatch, GcClock, GcClockReply,
    GcDecideBatch, GcDrop, GcDropBatch, GcDropBefore, GcMarks, GcMarksReply, GcPrepareBatch, Get,
    Gossip as GossipRequest, Health, InspectKey, LimitTransfers, List, Message, Metrics,
    MetricsReply, Progress, Propose, Put, Redundancy, Refill, Repair, RepairStatus,
    SetBackgroundShare, SetBackgroundShareReply, Status, StopRepair, StopVerify,
    Transfers as TransfersRequest, TreeCompare, TreeRoots, Verify, VerifyStatus, View, WatchPoll,
    WatchStart, kinds,
};
use tokio::time::Instant;
use tracing::Span;

pub(crate) use self::status::metrics;
use self::{
    access::{check_allowed, check_right, check_serving, needed},
    answer::{bare, decode, inline, send, spawned},
};
use crate::{
    admission::Admission,
    anti_entropy::AntiEntropy,
    coordinator::{Coordinated, Coordinator},
    core::Core,
    gc::{self, GarbageCollector},
    gossip::Gossip,
    hints::HintDelivery,
    membership::{MembershipChanges, features},
    placement::exchange,
    reconfig::Reconfiguration,
    redundancy::RedundancyWatch,
    snapshots::SnapshotService,
    space::{DiskReport, bucket_sizes},
    transfers::Transfers,
    trees::TreeUpkeep,
    watch::Watches,
};

/// The subsystems of a node, each of which answers some kinds of requests.
pub(crate) struct Server {
    pub(crate) core: Arc<Core>,
    pub(crate) coordinator: Coordinator,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) membership: Arc<MembershipChanges>,
    pub(crate) hints: Arc<HintDelivery>,
    pub(crate) trees: Arc<TreeUpkeep>,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) gc: Arc<GarbageCollector>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) reconfig: Arc<Reconfiguration>,
    pub(crate) redundancy: Arc<RedundancyWatch>,
    pub(crate) disk_report: Arc<DiskReport>,
    pub(crate) snapshots: Arc<SnapshotService>,
    pub(crate) watches: Arc<Watches>,
    /// When the node was started.
    pub(crate) started: Instant,
    /// Names the node in detailed logs. Otherwise it is disabled, because entering it for each
    /// request takes time.
    pub(crate) span: Span,
}

impl Handler for Server {
    fn handle(&self, peer: &Arc<PeerName>, frame: Frame, mut responder: Responder) {
        let _entered = self.span.enter();
        let core = &self.core;
        let may = check_allowed(core, peer, frame.kind)
            .and_then(|()| check_serving(core, peer, frame.kind));
        if let Err(failure) = may.and_then(|()| features::check_kind(core, frame.kind)) {
            return responder.send(Frame::new(&failure, Bytes::new()));
        }
        // A piece needs the ticket of a `BeginFetch`, which is logged.
        if needed(frame.kind) == Some(Right::Administer) && frame.kind != kinds::FETCH_PIECE {
            audit::log(&frame, &mut responder);
        }
        // The name of a node has passed this check, and has an id.
        let sender = || {
            check_right(peer, Right::Replicate)?;
            let no_id = || Failure::not_done(FailureCode::Forbidden, format!("{peer} is no node"));
            peer.node_id().copied().ok_or_else(no_id)
        };
        match frame.kind {
            kinds::GET => self.coordinate::<Get>(peer, frame, responder),
            kinds::PUT => self.coordinate::<Put>(peer, frame, responder),
            kinds::PUT_WITH => self.coordinate::<dynkv_proto::FullPutWith>(peer, frame, responder),
            kinds::CHANGE_MAP => self.coordinate::<ChangeMap>(peer, frame, responder),
            kinds::RESTORE => self.coordinate::<dynkv_proto::Restore>(peer, frame, responder),
            kinds::EDIT_MAP => self.coordinate::<dynkv_proto::EditMap>(peer, frame, responder),
            kinds::TOUCH => self.coordinate::<dynkv_proto::Touch>(peer, frame, responder),
            kinds::CLOCK => inline(frame, responder, |Clock { partition }| {
                Ok(bare(self.coordinator.clock(partition)))
            }),
            kinds::LIST => self.coordinate::<List>(peer, frame, responder),
            kinds::LIST_ALL => self.coordinate::<dynkv_proto::ListAll>(peer, frame, responder),
            kinds::LIST_MANY => self.coordinate::<dynkv_proto::ListMany>(peer, frame, responder),
            kinds::WATCH_START => inline(frame, responder, |request: WatchStart| {
                check_right(peer, Right::Read(&request.bucket))?;
                self.watches.start(&request).map(bare)
            }),
            kinds::WATCH_POLL => {
                let may =
                    |poll: WatchPoll| check_right(peer, Right::Read(&poll.bucket)).map(|()| poll);
                match decode(&frame).and_then(may) {
                    Ok(poll) => self.watches.poll(poll, responder),
                    Err(failure) => send::<Failure>(responder, Err(failure)),
                }
            }

            kinds::REPLICA_GET => replica::replica_get(core, frame, responder),
            kinds::REPLICA_PUT => replica::replica_put(core, frame, responder),
            kinds::PROMISE => spawned(core, frame, responder, replica::promise_and_read),
            kinds::PROMISED_PUT => {
                let state = frame.body.clone();
                spawned(core, frame, responder, |core, request| {
                    replica::promised_put(core, request, state)
                });
            }
            kinds::REPLICA_LIST => {
                inline(frame, responder, |request| replica::replica_list(core, &request));
            }
            kinds::REPLICA_LIST_MANY => spawned(core, frame, responder, replica::list_many),
            kinds::FIND_REPETITION => inline(frame, responder, |request| {
                let is_repeated = core.replica.find_repetition(&request);
                Ok(bare(dynkv_proto::FindRepetitionReply::new(is_repeated)))
            }),
            kinds::PUT_LOOKUP => spawned(core, frame, responder, |core, request| async move {
                replica::put_lookup(&core, request).await
            }),

            kinds::VIEW => {
                inline(frame, responder, |request: View| {
                    Ok(bare(status::view(core, request.view)))
                });
            }
            kinds::STATUS => inline(frame, responder, |_: Status| {
                let mut status = status::status(core, self.started, self.gc.paused());
                status.warnings.extend(self.redundancy.warning().map(|warning| warning.text));
                // Clients of single buckets must not learn the keys of others.
                if check_right(peer, Right::Inspect).is_ok() {
                    let warnings = status::key_warnings(core).into_iter();
                    status.warnings.extend(warnings.map(|warning| warning.text));
                }
                Ok(bare(status))
            }),
            kinds::HEALTH => inline(frame, responder, |_: Health| {
                let mut health = status::health(core);
                health.warnings.extend(self.redundancy.warning());
                Ok(bare(health))
            }),
            kinds::DISK_USE => {
                let answer = |report: Arc<DiskReport>, _: dynkv_proto::DiskUse| async move {
                    report.reply().await.map(bare)
                };
                spawned(&self.disk_report, frame, responder, answer);
            }
            kinds::BUCKET_LOAD => inline(frame, responder, |_: dynkv_proto::BucketLoad| {
                Ok(bare(core.load.of_buckets()))
            }),
            kinds::KEY_LOAD => inline(frame, responder, |request: dynkv_proto::KeyLoad| {
                Ok(bare(core.load.of_keys(&access::readable(peer, request.buckets)?)))
            }),
            kinds::METRICS => inline(frame, responder, |_: Metrics| {
                Ok(bare(MetricsReply { text: metrics(core, &self.anti_entropy) }))
            }),
            kinds::BUCKET_SIZES => inline(frame, responder, |request: dynkv_proto::BucketSizes| {
                if request.buckets.is_empty() {
                    check_right(peer, Right::Inspect)?;
                }
                request.buckets.iter().try_for_each(|name| check_right(peer, Right::Read(name)))?;
                bucket_sizes(core, &request).map(bare)
            }),
            kinds::LIST_BUCKETS => {
                inline(frame, responder, |request| replica::list_buckets(core, request));
            }
            kinds::INSPECT_KEY => {
                inline(frame, responder, |request: InspectKey| {
                    check_right(peer, Right::Read(&request.bucket))?;
                    inspect_key::inspect_key(core, request)
                });
            }

            kinds::HINTS => inline(frame, responder, |request| self.hints.list(&request)),
            kinds::DRAIN_HINTS => {
                inline(frame, responder, |request: DrainHints| {
                    Ok(bare(self.hints.drain(&request)))
                });
            }

            kinds::TREES => inline(frame, responder, |request| self.trees.list(&request)),
            kinds::VERIFY => inline(frame, responder, |request: Verify| {
                Ok(bare(self.trees.start_verification(request.rate_bytes)?))
            }),
            kinds::VERIFY_STATUS => inline(frame, responder, |_: VerifyStatus| {
                Ok(bare(self.trees.verification_status()))
            }),
            kinds::STOP_VERIFY => {
                inline(frame, responder, |_: StopVerify| Ok(bare(self.trees.stop_verification())));
            }

            kinds::DIFF => {
                spawned(&self.anti_entropy, frame, responder, |anti_entropy, request| async move {
                    anti_entropy.diff(request).await.map(bare)
                });
            }
            kinds::REPAIR => inline(frame, responder, |request: Repair| {
                Ok(bare(self.anti_entropy.start_repair(request.partition)?))
            }),
            kinds::REPAIR_STATUS => inline(frame, responder, |_: RepairStatus| {
                Ok(bare(self.anti_entropy.repair_status()))
            }),
            kinds::STOP_REPAIR => {
                inline(frame, responder, |_: StopRepair| Ok(bare(self.anti_entropy.stop_repair())));
            }
            kinds::TREE_ROOTS => {
                let (roots, from) = (frame.body.clone(), sender());
                spawned(
                    &self.anti_entropy,
                    frame,
                    responder,
                    |anti_entropy, request: TreeRoots| async move {
                        anti_entropy.answer_roots(from?, &request, &roots).await
                    },
                );
            }
            kinds::TREE_COMPARE => {
                let (request, from) = (frame.body.clone(), sender());
                spawned(
                    &self.anti_entropy,
                    frame,
                    responder,
                    |anti_entropy, TreeCompare { exact }: TreeCompare| async move {
                        anti_entropy.answer_compare(from?, exact, &request).await
                    },
                );
            }
            kinds::STATES => {
                let from = sender();
                spawned(&self.anti_entropy, frame, responder, |anti_entropy, request| async move {
                    anti_entropy.answer_states(from?, &request).await
                });
            }

            kinds::COPY_RECORDS => {
                let from = sender();
                spawned(&self.reconfig, frame, responder, |reconfig, request| async move {
                    reconfig.answer_copy_records(from?, request).await
                });
            }

            kinds::PROPOSE => {
                spawned(
                    &self.membership,
                    frame,
                    responder,
                    |membership, request: Propose| async move {
                        membership.answer(request).await.map(bare)
                    },
                );
            }
            kinds::CREATE => {
                spawned(&self.membership, frame, responder, |membership, request| async move {
                    membership.create(request).await.map(bare)
                });
            }
            kinds::FOUNDING_PREPARE => {
                spawned(&self.membership, frame, responder, |membership, request| async move {
                    membership.answer_prepare(request).await.map(bare)
                });
            }
            kinds::FOUNDING_ACCEPT => {
                spawned(&self.membership, frame, responder, |membership, request| async move {
                    membership.answer_accept(request).await.map(bare)
                });
            }
            kinds::FOUNDING_TELL => {
                let from = sender();
                spawned(&self.membership, frame, responder, |membership, request| async move {
                    membership.answer_tell(from?, request).await.map(bare)
                });
            }
            kinds::GOSSIP => {
                let message = frame.body.clone();
                inline(frame, responder, |_: GossipRequest| {
                    self.gossip.answer(sender()?, &message)
                });
            }
            kinds::ADMIT => {
                spawned(&self.admission, frame, responder, |admission, request| async move {
                    admission.answer(request).await.map(bare)
                });
            }

            kinds::GC_ASK_BATCH => inline(frame, responder, |request: GcAskBatch| {
                core.cluster.serving(&core.cluster.view())?;
                let marks = gc::answer::marks(core, &request.partitions);
                marks.map(bare).map_err(|refusal| gc::answer::failure(core, refusal))
            }),
            kinds::GC_PREPARE_BATCH => {
                self.collect(frame, responder, |core, request: GcPrepareBatch| async move {
                    gc::answer::prepare(&core, request.rounds).await
                });
            }
            kinds::GC_DECIDE_BATCH => {
                self.collect(frame, responder, |core, request: GcDecideBatch| async move {
                    gc::answer::decide(&core, request.rounds).await
                });
            }
            kinds::GC_DROP_BATCH => {
                self.collect(frame, responder, |core, request: GcDropBatch| async move {
                    gc::answer::drop_all(&core, request.rounds, request.cutoff_ms).await
                });
            }
            kinds::GC_OFFER => {
                let gc = self.gc.clone();
                self.collect(
                    frame,
                    responder,
                    |_, offer| async move { gc.take_offer(offer).await },
                );
            }
            kinds::GC_PREPARE => self.collect(frame, responder, gc::answer::prepare_one),
            kinds::GC_DECIDE => self.collect(frame, responder, gc::answer::decide_one),
            kinds::GC_DROP => self.collect(frame, responder, |core, request: GcDrop| async move {
                gc::answer::drop_garbage(&core, request, 0).await
            }),
            kinds::GC_DROP_BEFORE => {
                self.collect(frame, responder, |core, request: GcDropBefore| async move {
                    gc::answer::drop_garbage(&core, request.drop, request.cutoff_ms).await
                });
            }
            kinds::GC_CLOCK => inline(frame, responder, |request: GcClock| {
                let marks = core.replica.marks.announced(request.partition);
                core.cluster.serving(&core.cluster.view())?;
                Ok(bare(GcClockReply { marks, wall_ms: core.env.wall_ms() }))
            }),
            kinds::GC_MARKS => inline(frame, responder, |request: GcMarks| {
                let marks = core.replica.marks.announced(request.partition);
                core.cluster.serving(&core.cluster.view())?;
                Ok(bare(GcMarksReply { marks }))
            }),

            kinds::TRANSFERS => {
                inline(frame, responder, |_: TransfersRequest| Ok(bare(self.transfers.status())));
            }
            kinds::PROGRESS => {
                inline(frame, responder, |_: Progress| Ok(bare(self.transfers.progress())));
            }
            kinds::LIMIT_TRANSFERS => inline(frame, responder, |request: LimitTransfers| {
                Ok(bare(self.transfers.set_limit(request.limit_bytes)?))
            }),
            kinds::SET_BACKGROUND_SHARE => {
                inline(frame, responder, |SetBackgroundShare { percent }| match percent {
                    1..=100 => Ok(bare(SetBackgroundShareReply {
                        before_percent: self.transfers.pace.set(core, percent),
                    })),
                    _ => Err(Failure::not_done(
                        FailureCode::Invalid,
                        "a share of background work has 1 to 100 percent",
                    )),
                });
            }
            kinds::REDUNDANCY => inline(frame, responder, |Redundancy { spread_for }| {
                let new_disk = spread_for.map(|disk| sender().map(|node| (node, disk)));
                Ok(bare(self.redundancy.answer(new_disk.transpose()?)))
            }),
            kinds::REFILL => {
                let from = sender();
                spawned(&self.redundancy, frame, responder, |watch, request: Refill| async move {
                    Ok(bare(watch.answer_refill(from?, &request).await))
                });
            }
            kinds::FREEZE..=kinds::SNAPSHOTS | kinds::TAKE_SNAPSHOT..=kinds::DELETE_SNAPSHOT => {
                snapshots::handle(&self.snapshots, &self.redundancy, frame, responder);
            }
            kinds::RECONFIG_PREPARE => {
                spawned(&self.reconfig, frame, responder, |reconfig, request| async move {
                    reconfig.answer_prepare(request).await.map(bare)
                });
            }
            kinds::RECONFIG_ACCEPT => {
                spawned(&self.reconfig, frame, responder, |reconfig, request| async move {
                    reconfig.answer_accept(request).await.map(bare)
                });
            }
            kinds::RECONFIG_JOIN => {
                spawned(&self.reconfig, frame, responder, |reconfig, request| async move {
                    reconfig.answer_copy(request).await.map(bare)
                });
            }
            kinds::RECONFIG_READY => {
                inline(frame, responder, |request| Ok(bare(self.reconfig.answer_ready(&request))));
            }
            kinds::RECONFIG_EXCHANGE => {
                spawned(core, frame, responder, |core, request| async move {
                    Ok(bare(exchange::answer(&core, request).await))
                });
            }

            kind => send::<Failure>(responder, Err(features::unknown_kind(&core.cluster, kind))),
        }
    }
}

impl Server {
    /// Passes a client's request to the coordinator, if the client may use the bucket.
    fn coordinate<R: Coordinated + Send + 'static>(
        &self,
        peer: &PeerName,
        frame: Frame,
        responder: Responder,
    ) {
        let mut request = match decode::<R>(&frame) {
            Ok(request) => request,
            Err(failure) => return send::<Failure>(responder, Err(failure)),
        };
        let envelope = request.envelope();
        let is_forwarded = envelope.hops.0 > 0 && peer.node_id().is_some();
        let (bucket, key, is_write) = (envelope.bucket, envelope.key(), envelope.is_write());
        let usage = self.core.load.begin((bucket, key), &frame, is_write, is_forwarded);
        match check_right(peer, if is_write { Right::Write(bucket) } else { Right::Read(bucket) }) {
            Ok(()) => self.coordinator.accept(request, frame.body, responder, usage),
            Err(failure) => send::<Failure>(responder, Err(failure)),
        }
    }

    /// Answers a request of garbage collection in a new task, if this node is serving.
    fn collect<M: Message + Send + 'static, R: Message, F>(
        &self,
        frame: Frame,
        responder: Responder,
        work: impl FnOnce(Arc<Core>, M) -> F,
    ) where
        F: Future<Output = Result<R, gc::answer::Refusal>> + Send + 'static,
    {
        let core = &self.core;
        if let Err(reason) = core.cluster.serving(&core.cluster.view()) {
            let failure = Failure::not_done(FailureCode::NotServing, reason.to_string());
            return send::<Failure>(responder, Err(failure));
        }
        spawned(core, frame, responder, |core, request| {
            let answer = work(core.clone(), request);
            async move { answer.await.map(bare).map_err(|refusal| gc::answer::failure(&core, refusal)) }
        });
    }
}
