//! Receives requests, checks their permission, and passes each to its subsystem.

mod access;
mod answer;
mod audit;
mod compact;
mod emptyings;
mod inspect_key;
mod inspect_partition;
mod refusals;
mod replica;
mod resizing;
mod snapshots;
mod status;

use std::sync::Arc;

use dynkv_net::{Handler, PeerName, Responder, Right};
use dynkv_proto::{
    self as proto, Clock, DrainHints, EditMap, Failure, FailureCode, Frame, GcAskBatch,
    GcDecideBatch, GcDropBatch, GcPrepareBatch, Get, Gossip as GossipRequest, Health, InspectKey,
    LimitTransfers, List, ListMany, Message, Metrics, MetricsReply, Progress, Propose, Put,
    Redundancy, Refill, Repair, RepairStatus, Scope, Scoped, SetBackgroundShare,
    SetBackgroundShareReply, Status, StopRepair, StopVerify, Transfers as TransfersRequest,
    TreeCompare, TreeRoots, Verify, VerifyStatus, View, WatchPoll, WatchStart, kinds::*,
};
use dynkv_vclock::HybridTime;
use tokio::time::Instant;
use tracing::Span;

use self::{
    access::{admit, check_right},
    answer::{bare, decode, inline, send, spawned},
};
pub(crate) use self::{emptyings::Emptyings, refusals::ReportedRefusals, status::metrics};
use crate::{
    coordinator::{Coordinated, Coordinator},
    core::Core,
    gc::{self, GarbageCollector, keepers},
    membership::{MembershipChanges, gossip::Gossip},
    moves::{
        admission::Admission,
        reconfig::Reconfiguration,
        redundancy::{Laggards, RedundancyWatch, Spread},
    },
    placement::exchange,
    repair::{anti_entropy::AntiEntropy, hints::HintDelivery, trees::TreeUpkeep},
    snapshots::SnapshotService,
    space::{DiskReport, bucket_sizes},
    transfers::Transfers,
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
    pub(crate) laggards: Arc<Laggards>,
    pub(crate) spread: Arc<Spread>,
    pub(crate) disk_report: Arc<DiskReport>,
    pub(crate) snapshots: Arc<SnapshotService>,
    pub(crate) watches: Arc<Watches>,
    pub(crate) emptyings: Emptyings,
    pub(crate) refusals: ReportedRefusals,
    /// When the node was started.
    pub(crate) started: Instant,
    /// Names the node in detailed logs. Otherwise it is disabled, because entering it for each
    /// request takes time.
    pub(crate) span: Span,
}

impl Handler for Server {
    fn handle(&self, peer: &Arc<PeerName>, frame: Frame, responder: Responder) {
        let _entered = self.span.enter();
        self.route(peer, frame, None, responder);
    }
}

impl Server {
    fn route(
        &self,
        peer: &Arc<PeerName>,
        frame: Frame,
        scope: Option<Arc<Scope>>,
        mut responder: Responder,
    ) {
        let core = &self.core;
        let unknown = || access::unknown_kind(core, frame.kind);
        // The name of a node has passed this check, and has an id.
        let sender = || {
            check_right(peer, Right::Replicate)?;
            let no_id = || Failure::not_done(FailureCode::Forbidden, format!("{peer} is no node"));
            peer.node_id().copied().ok_or_else(no_id)
        };
        // Each row is `kinds, right => handler`.
        macro_rules! routes {
            ($($kinds:pat, $right:ident => $handler:expr,)*) => {
                match frame.kind {
                    $($kinds => {
                        match admit(core, peer, &frame, Right::$right, &mut responder) {
                            Ok(()) => $handler,
                            Err(failure) => send::<Failure>(responder, Err(failure)),
                        }
                    })*
                    _ => send::<Failure>(responder, Err(unknown())),
                }
            };
        }
        if scope.is_none()
            && let Err(failure) = resizing::check_unscoped(core, frame.kind)
        {
            return send::<Failure>(responder, Err(failure));
        }
        let from = (&**peer, scope);
        // The bucket is known only after decoding, so the handlers check the right to a bucket.
        routes! {
            SCOPED, Connect => match decode(&frame) {
                Ok(Scoped { kind: SCOPED, .. }) => send::<Failure>(responder, Err(unknown())),
                Ok(Scoped { scope, kind, header, .. }) => {
                    let inner = Frame { kind, header: header.0, body: frame.body };
                    self.route(peer, inner, Some(Arc::new(scope)), responder);
                }
                Err(failure) => send::<Failure>(responder, Err(failure)),
            },
            GET, Connect => self.coordinate::<Get>(from, frame, responder),
            PUT, Connect => self.coordinate::<Put>(from, frame, responder),
            PUT_WITH, Connect => self.coordinate::<proto::PutWith>(from, frame, responder),
            RESTORE, Administer => self.coordinate::<proto::Restore>(from, frame, responder),
            EDIT_MAP, Connect => self.coordinate::<EditMap>(from, frame, responder),
            TOUCH, Connect => self.coordinate::<proto::Touch>(from, frame, responder),
            TAKE_TURN, Connect => self.coordinate::<proto::TakeTurn>(from, frame, responder),
            END_TURN, Connect => self.coordinate::<proto::EndTurn>(from, frame, responder),
            CLOCK, Connect => inline(frame, responder, |Clock { partition }| {
                Ok(bare(self.coordinator.clock(partition)))
            }),
            LIST, Connect => self.coordinate::<List>(from, frame, responder),
            LIST_ALL, Connect => self.coordinate::<proto::ListAll>(from, frame, responder),
            LIST_MANY, Connect => self.coordinate::<ListMany>(from, frame, responder),
            WATCH_START, Connect => inline(frame, responder, |request: WatchStart| {
                check_right(peer, Right::Read(&request.bucket))?;
                Ok((self.watches.start(&request)?, resizing::replica_counts(core)))
            }),
            WATCH_POLL, Connect => {
                let may =
                    |poll: WatchPoll| check_right(peer, Right::Read(&poll.bucket)).map(|()| poll);
                match decode(&frame).and_then(may) {
                    Ok(poll) => self.watches.poll(poll, responder),
                    Err(failure) => send::<Failure>(responder, Err(failure)),
                }
            },

            REPLICA_GET, Replicate => replica::replica_get(core, frame, responder),
            REPLICA_PUT, Replicate => replica::replica_put(core, frame, responder),
            PROMISE, Replicate => {
                spawned(core, frame, responder, replica::promise_and_read);
            },
            PROMISED_PUT, Replicate => {
                let state = frame.body.clone();
                spawned(core, frame, responder, |core, request| {
                    replica::promised_put(core, request, state)
                });
            },
            REPLICA_LIST, Replicate => {
                inline(frame, responder, |request| replica::replica_list(core, &request));
            },
            REPLICA_LIST_MANY, Replicate => {
                spawned(core, frame, responder, replica::list_many);
            },
            FIND_REPETITION, Replicate => inline(frame, responder, |request| {
                let is_repeated = core.replica.find_repetition(&request);
                Ok(bare(proto::FindRepetitionReply::new(is_repeated)))
            }),
            PUT_LOOKUP, Replicate => spawned(core, frame, responder, |core, request| async move {
                replica::put_lookup(&core, request).await
            }),

            VIEW, Connect => {
                if frame.body == proto::PackedHistory::ACCEPTED && core.cluster.view().is_long() {
                    spawned(core, frame, responder, status::packed_view);
                } else {
                    inline(frame, responder, |request: View| {
                        Ok(bare(status::view(core, request.view)))
                    });
                }
            },
            STATUS, Connect => inline(frame, responder, |Status { reserved }| {
                let mut status = status::status(core, self.started, self.gc.paused());
                if reserved == 1 {
                    status.peers.retain(|peer| !peer.connected || peer.suspected || peer.is_slow());
                }
                status.warnings.extend(self.redundancy.warning().map(|warning| warning.text));
                // Clients of single buckets must not learn the keys of others.
                if check_right(peer, Right::Inspect).is_ok() {
                    let warnings = status::key_warnings(core).into_iter();
                    status.warnings.extend(warnings.map(|warning| warning.text));
                }
                Ok(bare(status))
            }),
            HOLDING, Connect => inline(frame, responder, |request| {
                Ok(bare(status::holding(core, &self.laggards, &self.spread, &request)))
            }),
            EXPIRING, Connect => inline(frame, responder, |request: proto::Expiring| {
                let list = core.peers.revocations().expiring();
                list.add(request.used);
                let mut reply = proto::ExpiringReply::default();
                if check_right(peer, Right::Inspect).is_ok() {
                    reply.used = list.all();
                }
                Ok(bare(reply))
            }),
            REFUSALS, Connect => inline(frame, responder, |request| {
                Ok(bare(self.refusals.answer(peer, request)))
            }),
            HEALTH, Inspect => inline(frame, responder, |_: Health| {
                let mut health = status::health(core);
                health.warnings.extend(self.redundancy.warning());
                Ok(bare(health))
            }),
            DISK_USE, Inspect => {
                let answer = |report: Arc<DiskReport>, _: proto::DiskUse| async move {
                    report.reply().await.map(bare)
                };
                spawned(&self.disk_report, frame, responder, answer);
            },
            BUCKET_LOAD, Inspect => inline(frame, responder, |_: proto::BucketLoad| {
                Ok(bare(core.load.of_buckets()))
            }),
            KEY_LOAD, Connect => inline(frame, responder, |request: proto::KeyLoad| {
                Ok(bare(core.load.of_keys(&access::readable(peer, request.buckets)?)))
            }),
            METRICS, Inspect => inline(frame, responder, |_: Metrics| {
                Ok(bare(MetricsReply { text: metrics(core, &self.anti_entropy, &self.gc) }))
            }),
            BUCKET_SIZES, Connect => inline(frame, responder, |request: proto::BucketSizes| {
                if request.buckets.is_empty() {
                    check_right(peer, Right::Inspect)?;
                }
                request.buckets.iter().try_for_each(|name| check_right(peer, Right::Read(name)))?;
                bucket_sizes(core, &request).map(bare)
            }),
            LIST_BUCKETS, Inspect => spawned(core, frame, responder, |core, request| async move {
                let (page, _) = replica::list_buckets(&core, request).await?;
                Ok((page, resizing::replica_counts(&core)))
            }),
            INSPECT_KEY, Connect => {
                inline(frame, responder, |request: InspectKey| {
                    check_right(peer, Right::Read(&request.bucket))?;
                    inspect_key::inspect_key(core, request)
                });
            },
            INSPECT_PARTITION, Inspect => {
                inline(frame, responder, |request| inspect_partition::page(core, &request).map(bare));
            },

            HINTS, Inspect => inline(frame, responder, |request| self.hints.list(&request)),
            TRACK_EMPTYING, Inspect => inline(frame, responder, |request: proto::TrackEmptying| {
                check_right(peer, Right::Write(&request.bucket))?;
                let stamp = || core.replica.time_after(HybridTime::MIN, core.dating_ms(core.now()));
                self.emptyings.track(request, || core.env.random(), stamp).map(bare)
            }),
            DRAIN_HINTS, Administer => {
                inline(frame, responder, |request: DrainHints| {
                    Ok(bare(self.hints.drain(&request)))
                });
            },

            TREES, Inspect => inline(frame, responder, |request| self.trees.list(&request)),
            VERIFY, Administer => inline(frame, responder, |request: Verify| {
                Ok(bare(self.trees.start_verification(request.rate_bytes)?))
            }),
            COMPACT, Administer => inline(frame, responder, |request: proto::Compact| {
                if request.number.is_none() {
                    self.watches.keep_off_disk();
                }
                Ok(bare(compact::compact(core, &request)))
            }),
            VERIFY_STATUS, Inspect => inline(frame, responder, |_: VerifyStatus| {
                Ok(bare(self.trees.verification_status()))
            }),
            STOP_VERIFY, Administer => {
                inline(frame, responder, |_: StopVerify| Ok(bare(self.trees.stop_verification())));
            },

            DIFF, Inspect => {
                spawned(&self.anti_entropy, frame, responder, |anti_entropy, request| async move {
                    anti_entropy.diff(request).await.map(bare)
                });
            },
            REPAIR, Administer => inline(frame, responder, |request: Repair| {
                Ok(bare(self.anti_entropy.start_repair(request.partition)?))
            }),
            REPAIR_STATUS, Inspect => inline(frame, responder, |_: RepairStatus| {
                Ok(bare(self.anti_entropy.repair_status()))
            }),
            STOP_REPAIR, Administer => {
                inline(frame, responder, |_: StopRepair| Ok(bare(self.anti_entropy.stop_repair())));
            },
            TREE_ROOTS, Replicate => {
                let (roots, from) = (frame.body.clone(), sender());
                spawned(
                    &self.anti_entropy,
                    frame,
                    responder,
                    |anti_entropy, request: TreeRoots| async move {
                        anti_entropy.answer_roots(from?, &request, &roots).await
                    },
                );
            },
            TREE_COMPARE, Replicate => {
                let (request, from) = (frame.body.clone(), sender());
                spawned(
                    &self.anti_entropy,
                    frame,
                    responder,
                    |anti_entropy, TreeCompare { exact }: TreeCompare| async move {
                        anti_entropy.answer_compare(from?, exact, &request).await
                    },
                );
            },
            STATES, Replicate => {
                let from = sender();
                spawned(&self.anti_entropy, frame, responder, |anti_entropy, request| async move {
                    anti_entropy.answer_states(from?, &request).await
                });
            },

            COPY_RECORDS, Replicate => {
                let from = sender();
                spawned(&self.reconfig, frame, responder, |reconfig, request| async move {
                    reconfig.answer_copy_records(from?, request).await
                });
            },

            PROPOSE, Administer => {
                spawned(
                    &self.membership,
                    frame,
                    responder,
                    |membership, request: Propose| async move {
                        membership.answer(request).await.map(bare)
                    },
                );
            },
            CREATE, Administer => {
                spawned(&self.membership, frame, responder, |membership, request| async move {
                    membership.create(request).await.map(bare)
                });
            },
            FOUNDING_PREPARE, Replicate => {
                spawned(&self.membership, frame, responder, |membership, request| async move {
                    membership.answer_prepare(request).await.map(bare)
                });
            },
            FOUNDING_ACCEPT, Replicate => {
                spawned(&self.membership, frame, responder, |membership, request| async move {
                    membership.answer_accept(request).await.map(bare)
                });
            },
            FOUNDING_TELL, Replicate => {
                let from = sender();
                spawned(&self.membership, frame, responder, |membership, request| async move {
                    membership.answer_tell(from?, request).await.map(bare)
                });
            },
            GOSSIP, Replicate => {
                let message = frame.body.clone();
                inline(frame, responder, |_: GossipRequest| {
                    self.gossip.answer(sender()?, &message)
                });
            },
            ENROL, Replicate => {
                let from = sender();
                spawned(core, frame, responder, |core, request| async move {
                    keepers::enrol::answer(&core, from?, request).await.map(bare)
                });
            },
            ROLL_CALL, Replicate => inline(frame, responder, |request| {
                keepers::roll_call::answer(core, request).map(bare)
            }),
            KEEPER_LIST, Replicate => inline(frame, responder, |request| {
                Ok(bare(keepers::succeed::answer(core, &request)))
            }),
            ADMIT, Replicate => {
                let confirms = !frame.body.is_empty();
                spawned(&self.admission, frame, responder, |admission, request| async move {
                    admission.answer(request, confirms).await.map(bare)
                });
            },

            GC_ASK_BATCH, Replicate => inline(frame, responder, |request: GcAskBatch| {
                core.cluster.serving(&core.cluster.view())?;
                let marks = gc::answer::marks(core, &request.partitions);
                marks.map(bare).map_err(|refusal| gc::answer::failure(core, refusal))
            }),
            GC_ASK_KEEPER, Replicate => {
                self.collect(frame, responder, |core, request| async move {
                    gc::answer::marks_of_keeper(&core, request)
                });
            },
            GC_PREPARE_BATCH, Replicate => {
                let epochs = frame.body.as_chunks().0.iter().copied().map(u64::from_be_bytes);
                let epochs = epochs.collect();
                self.collect(frame, responder, |core, request: GcPrepareBatch| async move {
                    gc::answer::prepare(&core, request.rounds, epochs).await
                });
            },
            GC_DECIDE_BATCH, Replicate => {
                self.collect(frame, responder, |core, request: GcDecideBatch| async move {
                    gc::answer::decide(&core, request.rounds).await
                });
            },
            GC_DROP_BATCH, Replicate => {
                self.collect(frame, responder, |core, request: GcDropBatch| async move {
                    gc::answer::drop_all(&core, request.rounds, request.cutoff_ms).await
                });
            },
            GC_OFFER, Replicate => {
                let gc = self.gc.clone();
                self.collect(
                    frame,
                    responder,
                    |_, offer| async move { gc.take_offer(offer).await },
                );
            },

            TRANSFERS, Inspect => {
                inline(frame, responder, |_: TransfersRequest| Ok(bare(self.transfers.status())));
            },
            PROGRESS, Inspect => {
                inline(frame, responder, |_: Progress| Ok(bare(self.transfers.progress())));
            },
            LIMIT_TRANSFERS, Administer => inline(frame, responder, |request: LimitTransfers| {
                Ok(bare(self.transfers.set_limit(request.limit_bytes)?))
            }),
            SET_BACKGROUND_SHARE, Administer => {
                inline(frame, responder, |SetBackgroundShare { percent }| match percent {
                    1..=100 => Ok(bare(SetBackgroundShareReply {
                        before_percent: self.transfers.pace.set(core, percent),
                    })),
                    _ => Err(Failure::not_done(
                        FailureCode::Invalid,
                        "a share of background work has 1 to 100 percent",
                    )),
                });
            },
            REDUNDANCY, Inspect => inline(frame, responder, |_: Redundancy| {
                Ok(bare(self.redundancy.answer()))
            }),
            REFILL, Replicate => {
                let (from, is_narrow) = (sender(), !frame.body.is_empty());
                spawned(&self.redundancy, frame, responder, |watch, request: Refill| async move {
                    Ok(bare(watch.answer_refill(from?, &request, is_narrow).await))
                });
            },
            SNAPSHOTS | STORES_ASIDE, Inspect => {
                snapshots::handle(&self.snapshots, &self.redundancy, frame, responder);
            },
            FREEZE | CREATE_SNAPSHOT | TAKE_SNAPSHOT
            | BEGIN_FETCH..=DELETE_SNAPSHOT, Administer => {
                snapshots::handle(&self.snapshots, &self.redundancy, frame, responder);
            },
            RECONFIG_PREPARE, Replicate => {
                let body = frame.body.clone();
                let from = sender();
                spawned(&self.reconfig, frame, responder, |reconfig, request| async move {
                    reconfig.answer_prepare(from?, request, &body).await.map(bare)
                });
            },
            RECONFIG_ACCEPT, Replicate => {
                spawned(&self.reconfig, frame, responder, |reconfig, request| async move {
                    reconfig.answer_accept(request).await.map(bare)
                });
            },
            RECONFIG_JOIN, Replicate => {
                spawned(&self.reconfig, frame, responder, |reconfig, request| async move {
                    reconfig.answer_copy(request).await.map(bare)
                });
            },
            RECONFIG_READY, Replicate => {
                inline(frame, responder, |request| Ok(bare(self.reconfig.answer_ready(&request))));
            },
            RECONFIG_EXCHANGE, Replicate => {
                spawned(core, frame, responder, |core, request| async move {
                    Ok(bare(exchange::answer(&core, request).await))
                });
            },

            // All higher numbers belong to the requests among nodes.
            REPLICA_GET.., Replicate => send::<Failure>(responder, Err(unknown())),
        }
    }

    /// Passes a client's request to the coordinator, if the client may use the bucket.
    fn coordinate<R: Coordinated + Send + 'static>(
        &self,
        (peer, scope): (&PeerName, Option<Arc<Scope>>),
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
        let right = if envelope.serves_write() { Right::Write } else { Right::Read };
        match check_right(peer, right(bucket)) {
            Ok(()) => self.coordinator.accept(request, scope, frame.body, responder, usage),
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
