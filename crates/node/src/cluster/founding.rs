//! What a node promises and accepts until its cluster is founded.
//!
//! docs/internals/protocols/founding.md explains the protocol. Everything here is on disk before it
//! is answered, and never expires.

use bytes::Bytes;
use dynkv_datadir::{LoadError, history::HISTORY};
use dynkv_proto::{Blob, Failure, FailureCode, Features, NodeInfo, Round};
use dynkv_ring::{FoundingId, History, NodeId};
use dynkv_store::{Space, Storage, StorageError, write_durably};
use serde::{Deserialize, Serialize};

use crate::cluster::{
    serving::{OTHER_CA, Unfounded},
    state::Cluster,
    view::View,
};

const RECORD: Bytes = Bytes::from_static(b"founding");

/// The part of a node in attempts to found its cluster. Deleted when the node is founded.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// The highest attempt that the node has promised. It takes part in no lower one.
    promised: Round,
    /// The attempt that the node has accepted last.
    accepted: Option<Accepted>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Accepted {
    attempt: Round,
    participants: Vec<NodeInfo>,
    founding: FoundingId,
    /// The first history of the cluster.
    history: Blob,
}

impl Record {
    pub(super) fn load(storage: &dyn Storage) -> Result<Record, LoadError> {
        let Some(bytes) = storage.get(Space::Meta, &RECORD)? else { return Ok(Record::default()) };
        ciborium::from_reader(&bytes[..])
            .map_err(|error| LoadError::Founding { reason: error.to_string() })
    }

    fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        ciborium::into_writer(self, &mut bytes).expect("writing to memory does not fail");
        bytes.into()
    }
}

/// What an unfounded node knows about the cluster that it looks for. Not stored.
#[derive(Clone, Debug, Default)]
pub(super) struct Search {
    /// Whether the node was started to join an existing cluster.
    joins: bool,
    /// The seeds that did not answer lately, each with the reason.
    silent_seeds: Vec<(String, String)>,
    /// A founded node, if it belongs to another founding than this node has accepted.
    conflict: Option<(NodeId, FoundingId)>,
    /// The founding to which this node belonged before it lost its store.
    lost: Option<FoundingId>,
}

/// What a node answers to an attempt.
pub(crate) struct Promise {
    /// The attempt, or a higher one that was promised before.
    pub(crate) promised: Round,
    /// The participants of the attempt that the node has accepted last.
    pub(crate) participants: Vec<NodeInfo>,
}

/// Whether a node founded its cluster.
pub(crate) enum Committed {
    Founded(History),
    /// The node has promised a higher attempt.
    Outbid(Round),
}

impl Cluster {
    /// The founding to which this node belongs.
    pub(crate) fn founding(&self) -> Option<FoundingId> {
        self.view().membership.founding().map(|founding| founding.id)
    }

    /// The highest attempt that this node has promised.
    pub(crate) fn promised_attempt(&self) -> Round {
        self.record().promised
    }

    /// The participants of the attempt that this node has accepted last.
    pub(crate) fn participants(&self) -> Vec<NodeInfo> {
        self.record().accepted.map_or(Vec::new(), |accepted| accepted.participants)
    }

    /// Promises to take part in no attempt below `attempt`.
    pub(crate) async fn promise(&self, attempt: Round) -> Result<Promise, Failure> {
        let _changing = self.merging.lock().await;
        self.check_unfounded()?;
        let mut record = self.record();
        if attempt > record.promised {
            record.promised = attempt;
            self.store(&record).await?;
        }
        let participants = record.accepted.map_or(Vec::new(), |accepted| accepted.participants);
        Ok(Promise { promised: record.promised, participants })
    }

    /// Accepts the result of an attempt, if this disk has promised it and no higher one. Returns
    /// the highest attempt that was promised.
    pub(crate) async fn accept(
        &self,
        attempt: Round,
        participants: Vec<NodeInfo>,
        history: Blob,
    ) -> Result<Round, Failure> {
        let _changing = self.merging.lock().await;
        self.check_unfounded()?;
        let mut record = self.record();
        let is_participant = |info: &NodeInfo| (info.id, info.disk) == (self.me.id, self.me.disk);
        if !participants.iter().any(is_participant) {
            return Err(refused(format!(
                "node {} has lost its disk since it promised to take part: repeat the command",
                self.me.id
            )));
        }
        if record.promised != attempt {
            return Ok(record.promised);
        }
        let founding =
            decode(&history).and_then(check_floor)?.founding().map(|founding| founding.id);
        let founding = founding.ok_or_else(|| invalid("the history has no founding".into()))?;
        record.accepted = Some(Accepted { attempt, participants, founding, history });
        self.store(&record).await?;
        Ok(attempt)
    }

    /// Founds the cluster with the result of `attempt`. All participants must have accepted it.
    pub(crate) async fn commit(&self, attempt: Round) -> Result<Committed, Failure> {
        let _changing = self.merging.lock().await;
        self.check_unfounded()?;
        let Record { promised, accepted } = self.record();
        match accepted {
            Some(accepted) if accepted.attempt == attempt && promised == attempt => {
                let history = decode(&accepted.history)?;
                // The history may be on disk although the write failed.
                let unknown = |error| Failure::unknown(FailureCode::Storage, describe(self, error));
                self.enter(history.clone()).await.map_err(unknown)?;
                Ok(Committed::Founded(history))
            }
            _ => Ok(Committed::Outbid(promised)),
        }
    }

    /// Takes over the founding of `peer`, from which `history` comes directly. Returns whether this
    /// node belonged to no founding before.
    pub(crate) async fn learn(&self, peer: NodeId, history: History) -> Result<bool, Failure> {
        let _changing = self.merging.lock().await;
        let Some(theirs) = history.founding().map(|founding| founding.id) else {
            return Err(invalid(format!("{peer} belongs to no founding")));
        };
        match self.founding() {
            Some(ours) if ours == theirs => return Ok(false),
            Some(_) => return self.check_unfounded().map(|()| false),
            None => {}
        }
        let lost = self.search().lost;
        if lost.is_some_and(|lost| lost != theirs) {
            let reason = format!("{peer} belongs to another founding ({theirs})");
            return Err(Failure::not_done(
                FailureCode::Founded,
                format!("{}; {reason}", self.unfounded()),
            ));
        }
        let accepted = self.record().accepted.map(|accepted| accepted.founding);
        if accepted.is_some_and(|accepted| accepted != theirs) {
            self.change_search(|search| search.conflict = Some((peer, theirs)));
            return Err(Failure::not_done(FailureCode::Founded, self.unfounded().to_string()));
        }
        self.enter(check_floor(history)?).await.map_err(|error| storage(self, error))?;
        Ok(true)
    }

    /// Notes that this node has lost its store, but belonged to a founding. It joins no other.
    pub(crate) fn set_lost_founding(&self, founding: FoundingId) {
        self.change_search(|search| search.lost = Some(founding));
    }

    /// Notes that this node was started to join an existing cluster.
    pub(crate) fn set_joins(&self) {
        self.change_search(|search| search.joins = true);
    }

    /// Notes which seeds do not answer.
    pub(crate) fn set_silent_seeds(&self, seeds: Vec<(String, String)>) {
        self.change_search(|search| search.silent_seeds = seeds);
    }

    /// What a node without a founding waits for.
    pub(crate) fn unfounded(&self) -> Unfounded {
        let (node, cluster) = (self.me.id, self.name.clone());
        let has_accepted = self.record().accepted.is_some();
        match self.search() {
            Search { lost: Some(founding), silent_seeds, .. } => {
                Unfounded::Lost { node, cluster, founding, seeds: describe_seeds(&silent_seeds) }
            }
            Search { conflict: Some((peer, founding)), .. } => {
                // A node that has accepted a founding never belonged to one, so it should have no
                // records. If it has some, the message must not advise the operator to delete them.
                let is_empty = self.storage.stats().records == 0;
                Unfounded::Conflict { node, peer, founding, is_empty }
            }
            _ if has_accepted => Unfounded::Incomplete { node, cluster },
            Search { silent_seeds, .. }
                if !silent_seeds.is_empty()
                    && silent_seeds.iter().all(|(_, reason)| reason == OTHER_CA) =>
            {
                let seeds: Vec<String> = silent_seeds.into_iter().map(|(seed, _)| seed).collect();
                Unfounded::OtherCa { node, cluster, seeds: seeds.join(", ") }
            }
            Search { silent_seeds, .. } if !silent_seeds.is_empty() => {
                Unfounded::SilentSeeds { node, cluster, seeds: describe_seeds(&silent_seeds) }
            }
            Search { joins: true, .. } => Unfounded::Joining { node, cluster },
            _ => Unfounded::New { node, cluster },
        }
    }

    fn search(&self) -> Search {
        self.search.lock().clone()
    }

    fn change_search(&self, change: impl FnOnce(&mut Search)) {
        let before = self.unfounded();
        change(&mut self.search.lock());
        if self.unfounded() != before {
            self.changed.notify();
        }
    }

    fn check_unfounded(&self) -> Result<(), Failure> {
        let view = self.view();
        let Some(founding) = view.membership.founding() else {
            return match self.search().lost {
                Some(_) => {
                    Err(Failure::not_done(FailureCode::Founded, self.unfounded().to_string()))
                }
                None => Ok(()),
            };
        };
        Err(Failure::not_done(
            FailureCode::Founded,
            format!(
                "node {} at {} belongs to cluster {} already (founding {}: {} members, {} partitions, {} replicas)",
                self.me.id,
                self.me.address,
                self.name,
                founding.id,
                view.membership.members().len(),
                founding.partitions.get(),
                founding.replicas
            ),
        ))
    }

    fn record(&self) -> Record {
        self.record.lock().clone()
    }

    async fn store(&self, record: &Record) -> Result<(), Failure> {
        let stored = vec![(Space::Meta, RECORD, Some(record.encode()))];
        write_durably(&*self.storage, stored).await.map_err(|error| storage(self, error))?;
        *self.record.lock() = record.clone();
        self.changed.notify();
        Ok(())
    }

    /// Makes `history` the first one of this node. The caller holds the lock on the history.
    async fn enter(&self, history: History) -> Result<(), StorageError> {
        let history_bytes = history.to_bytes().into();
        let view = View::new(history);
        // First, so that a failure leaves the store as it was. The founding is decided already.
        self.raise_format(&view)?;
        let stored = vec![(Space::Meta, HISTORY, Some(history_bytes)), (Space::Meta, RECORD, None)];
        write_durably(&*self.storage, stored).await?;
        *self.record.lock() = Record::default();
        self.publish(view);
        Ok(())
    }
}

fn describe_seeds(silent: &[(String, String)]) -> String {
    let seeds = silent.iter().map(|(seed, reason)| format!("{seed} ({reason})"));
    seeds.collect::<Vec<_>>().join(", ")
}

fn decode(history: &Blob) -> Result<History, Failure> {
    History::from_bytes(history).map_err(|error| invalid(error.to_string()))
}

/// Refuses a cluster that lacks features. Once stored, its history would need a migration.
fn check_floor(history: History) -> Result<History, Failure> {
    let features = Features::fold(&history);
    features.check_floor().map(|()| history).map_err(|error| invalid(error.to_string()))
}

fn invalid(message: String) -> Failure {
    Failure::not_done(FailureCode::Invalid, message)
}

fn refused(message: String) -> Failure {
    Failure::not_done(FailureCode::NotServing, message)
}

fn storage(cluster: &Cluster, error: StorageError) -> Failure {
    Failure::not_done(FailureCode::Storage, describe(cluster, error))
}

fn describe(cluster: &Cluster, error: StorageError) -> String {
    format!("node {}: the founding could not be stored: {error}", cluster.me.id)
}
