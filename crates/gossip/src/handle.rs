//! How a node processes messages.

use alloc::vec::Vec;
use core::hash::Hash;
use core::time::Duration;

use crate::gossip::Effects;
use crate::wire::{Exchange, MapMessage};
use crate::{Effect, Gossip, Incarnation, Message, NodeState, Payload, Stamp, reconcile};

/// The least value of [`Config::steps_max`](crate::Config::steps_max).
const STEPS_MIN: u16 = 16;

type StatesMessage<N> = MapMessage<N, NodeState, Stamp>;

impl<N: Ord + Hash + Clone, P: Payload> Gossip<N, P> {
    /// Processes a message. `from` is its sender according to the transport. It is this node's own
    /// id if another run of it is the sender.
    pub fn handle(
        &mut self,
        from: N,
        message: Message<N, P::Message>,
        now: Duration,
    ) -> Effects<N, P> {
        self.counters.messages_received += 1;
        if self.removed.contains(&from) {
            self.counters.messages_ignored += 1;
            return Vec::new();
        }
        if from != self.id {
            self.peers.add(&from, &self.config, now);
            self.watch.answered(&from);
        }
        // The messages about silent nodes contain all that their answers depend on, so that nodes
        // need not remember for which others they ask.
        let (to, message) = match message {
            Message::Exchange(exchange) => return self.handle_exchange(from, exchange, now),
            Message::Try { target } => (target, Message::Ping { asker: from }),
            Message::Ping { asker } => {
                return Vec::from([self.send(from, Message::Pong { asker })]);
            }
            Message::Pong { asker } => (asker, Message::Alive { target: from }),
            Message::Alive { target } => {
                self.watch.answered(&target);
                return Vec::new();
            }
        };
        if self.peers.contains(&to) { Vec::from([self.send(to, message)]) } else { Vec::new() }
    }

    fn handle_exchange(
        &mut self,
        from: N,
        exchange: Exchange<N, P::Message>,
        now: Duration,
    ) -> Effects<N, P> {
        let Exchange { step, states, payload } = exchange;
        if let Some(detector) = self.peers.detector_mut(&from) {
            match step {
                // The sender is alive, but this node may be unable to reach it.
                0 => detector.heartbeat(now),
                _ => detector.success(now),
            }
        }

        let mut effects = Vec::new();
        let states = states.and_then(|states| self.merge_states(states, now, &mut effects));
        let reply = payload.map(|payload| self.payload.handle(payload)).unwrap_or_default();
        if reply.changes > 0 {
            effects.push(Effect::PayloadChanged);
            self.pass_on(reply.changes);
        }

        let has_answer = states.is_some() || reply.answer.is_some();
        // The peer has set `step`, so it may be any number. At the limit the exchange ends.
        let next = step.saturating_add(1);
        if (step == 0 || has_answer) && next < self.config.steps_max.max(STEPS_MIN) {
            let answer = Exchange { step: next, states, payload: reply.answer };
            effects.push(self.send(from, Message::Exchange(answer)));
        }
        effects
    }

    /// Passes on this many changes from a message. A full message is part of a longer transfer, and
    /// passing on each part would start further transfers of the same data.
    fn pass_on(&mut self, changes: usize) {
        if changes < StatesMessage::<N>::VALUES_MAX {
            self.news.add();
        }
    }

    /// Merges the states of a message and returns the answer.
    fn merge_states(
        &mut self,
        mut message: StatesMessage<N>,
        now: Duration,
        effects: &mut Effects<N, P>,
    ) -> Option<StatesMessage<N>> {
        let bytes_max = self.state_bytes_max();
        let received = message.values.len();
        message
            .values
            .retain(|(id, state)| state.bytes.len() <= bytes_max && !self.removed.contains(id));
        let refused = received - message.values.len();
        self.counters.states_refused += refused as u64;
        if refused > 0 {
            // Answering the branches and leaves would make the peer send the refused states again.
            message.leaves.clear();
            message.branches.clear();
        }
        let before: Vec<_> = message
            .values
            .iter()
            .map(|(id, state)| (id.clone(), self.compare(id, state)))
            .collect();
        let removed = &self.removed;
        let handled = reconcile::handle(&mut self.states, message, |id| !removed.contains(id));
        let mut answer = handled.answer;

        for id in &handled.changed {
            if *id != self.id {
                self.peers.add(id, &self.config, now);
                let suspected = self.states.get(id).is_some_and(|state| state.stamp.suspected);
                let until = suspected.then(|| now.saturating_add(self.config.denial_timeout));
                if self.watch.state_changed(id, until) {
                    effects.push(Effect::Up { id: id.clone() });
                }
            } else if let Some(by) = self.superseded_by() {
                effects.push(Effect::Superseded { by });
            } else {
                // Another node suspects this one. The entry exists already, so there is room.
                let _ = self.publish();
                self.counters.denials += 1;
                // Deny it in the answer, too.
                answer = Some(reconcile::open(&mut self.states));
            }
        }
        for (id, before) in before {
            if before.is_new && id != self.id && handled.changed.contains(&id) {
                effects.push(Effect::StateChanged { id: id.clone() });
            }
            // A rejection in the first state that arrives of a node may be years old.
            let after = self.rejection(&id);
            if let Some((rejected, by)) = after.filter(|_| before.is_heard)
                && before.rejection != after
            {
                effects.push(Effect::Conflict { id, rejected, by });
            }
        }
        if !handled.changed.is_empty() {
            self.pass_on(handled.changed.len());
        }
        answer
    }

    /// Compares the known state of a node with a received one.
    fn compare(&self, id: &N, received: &NodeState) -> Before {
        let known = self.states.get(id);
        Before {
            // A denial or a suspicion leaves the content as it was.
            is_new: known.is_none_or(|known| {
                known.stamp.incarnation != received.stamp.incarnation
                    || known.bytes != received.bytes
            }),
            is_heard: known.is_some_and(|known| !known.stamp.incarnation.is_placeholder()),
            rejection: self.rejection(id),
        }
    }

    /// The rejected run of an id and the run that rejects it.
    fn rejection(&self, id: &N) -> Option<(Incarnation, Incarnation)> {
        let stamp = self.states.get(id)?.stamp;
        Some((stamp.rejects?, stamp.incarnation))
    }
}

/// The knowledge of a node before a new state of it arrived.
struct Before {
    /// Whether the received state differs in more than its version.
    is_new: bool,
    /// Whether a state that a run of the node has published was known.
    is_heard: bool,
    rejection: Option<(Incarnation, Incarnation)>,
}
