//! The gossip state machine of a node.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::hash::Hash;
use core::time::Duration;

use crate::map::Limits;
use crate::news::{News, RECEIVERS};
use crate::peers::Peers;
use crate::random::Random;
use crate::watch::{Step, Watch};
use crate::wire::Exchange;
use crate::{
    Config, Counters, Effect, Incarnation, Message, NodeState, Payload, VersionedMap, reconcile,
};

/// In a round, a node also contacts a seed or a dead node with a probability of at least one in
/// this many, so that separated groups merge.
const STRAY_EVERY_MAX: usize = 10;

/// The gossip of one node. `N` is the type of node ids, `P` the shared payload.
///
/// It does no I/O and reads no clock. Call [`tick`](Self::tick) at the time of
/// [`next_tick`](Self::next_tick), pass every received message to [`handle`](Self::handle), and
/// carry out the returned [effects](Effect). Every call may make the next tick due earlier: a
/// change is passed on at once, by a tick.
///
/// `now` is the time since a fixed moment, the same in all calls, of a clock that does not go back.
/// Equal calls have equal effects: the choice of partners follows from the id and the incarnation.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
/// use dynkv_gossip::{Config, Effect, Gossip, GrowSet, Incarnation};
///
/// let node = |id, seed| {
///     let run = Incarnation { boot: 1, nonce: 0x5eed };
///     Gossip::new(Config::default(), id, run, [seed], GrowSet::<String>::new())
/// };
/// let (mut a, mut b) = (node("a", "b"), node("b", "a"));
/// a.set_state("10.0.0.1:4433")?;
/// b.payload_mut().insert("n1 joins".to_owned())?;
///
/// // One round of node a. This loop delivers the messages.
/// let now = Duration::ZERO;
/// let mut effects = a.tick(now);
/// while let Some(effect) = effects.pop() {
///     let more = match effect {
///         Effect::Send { to: "a", message } => a.handle("b", message, now),
///         Effect::Send { message, .. } => b.handle("a", message, now),
///         Effect::StateChanged { id } => { println!("{id} has a new state"); vec![] }
///         _ => vec![],
///     };
///     effects.extend(more);
/// }
/// assert_eq!(b.state(&"a").unwrap().bytes, b"10.0.0.1:4433");
/// assert!(a.payload().contains("n1 joins"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct Gossip<N, P> {
    pub(crate) config: Config,
    pub(crate) id: N,
    pub(crate) incarnation: Incarnation,
    /// The content of the last state that this run has set.
    pub(crate) own_bytes: Vec<u8>,
    /// Another run of this id that this run rejects in all its states.
    pub(crate) rejects: Option<Incarnation>,
    random: Random,
    next_round: Duration,
    seeds: Vec<N>,
    pub(crate) states: VersionedMap<N, NodeState>,
    pub(crate) removed: BTreeSet<N>,
    pub(crate) peers: Peers<N>,
    pub(crate) watch: Watch<N>,
    pub(crate) news: News,
    pub(crate) payload: P,
    pub(crate) counters: Counters,
}

/// A tick may be this much early, since the clocks of most callers count milliseconds.
const EARLY_MAX: Duration = Duration::from_millis(1);

/// The effects that [`Gossip::tick`] and [`Gossip::handle`] return.
pub(crate) type Effects<N, P> = Vec<Effect<N, <P as Payload>::Message>>;

impl<N: Ord + Hash + Clone, P: Payload> Gossip<N, P> {
    /// A node that knows only its seeds. Its own id may be among them and is ignored. Its state is
    /// empty until it [sets](Self::set_state) one.
    #[must_use]
    pub fn new(
        config: Config,
        id: N,
        incarnation: Incarnation,
        seeds: impl IntoIterator<Item = N>,
        payload: P,
    ) -> Self {
        let limits =
            Limits { entries_max: config.nodes_max, message_bytes_max: config.message_bytes_max };
        let mut node = Self {
            config,
            incarnation,
            own_bytes: Vec::new(),
            rejects: None,
            random: Random::new(&(&id, incarnation)),
            next_round: Duration::ZERO,
            seeds: seeds.into_iter().filter(|seed| *seed != id).collect(),
            id,
            states: VersionedMap::with_limits(limits),
            removed: BTreeSet::new(),
            peers: Peers::new(),
            watch: Watch::new(),
            news: News::default(),
            payload,
            counters: Counters::default(),
        };
        // Others can only suspect a node that has a state. With a limit of 0 nodes there is none.
        let _ = node.publish();
        node
    }

    /// The time of the next tick. The first one is due at once.
    #[must_use]
    pub fn next_tick(&self) -> Duration {
        self.news.due().map_or(self.next_timer(), |news| news.min(self.next_timer()))
    }

    /// The next tick that does not depend on news.
    fn next_timer(&self) -> Duration {
        self.watch.due().map_or(self.next_round, |watch| watch.min(self.next_round))
    }

    /// Does what is due: begins a round, passes on news, asks about silent nodes, and takes
    /// suspected ones for dead. A call that is more than 1 ms early does nothing.
    ///
    /// If the call is late by more than [`Config::interval`], this node was paused. Other nodes get
    /// more time then, to answer and to deny suspicions.
    pub fn tick(&mut self, now: Duration) -> Effects<N, P> {
        self.tick_among(now, |_| true)
    }

    /// Like [`tick`](Self::tick), but contacts only `eligible` nodes on its own account. Other
    /// known nodes can still start exchanges with this one.
    pub fn tick_among(&mut self, now: Duration, eligible: impl Fn(&N) -> bool) -> Effects<N, P> {
        let due = self.next_tick();
        if now.saturating_add(EARLY_MAX) < due {
            return Vec::new();
        }
        let now = now.max(due);
        let timer = self.next_timer();
        if now.saturating_sub(timer) > self.config.interval {
            self.watch.resume(timer, now, &self.config);
        }

        let mut effects = Vec::new();
        for id in self.watch.take_dead(now) {
            effects.push(Effect::Down { id });
        }
        for (id, step) in self.watch.take_silent(now, &self.config) {
            match step {
                Step::AskOthers => self.ask_others(&id, &eligible, &mut effects),
                Step::Suspect => self.suspect(&id, now),
            }
        }
        let mut partners = Vec::new();
        if self.next_round <= now {
            self.begin_round(now, &eligible, &mut partners);
        }
        if self.news.take(now) {
            while partners.len() < RECEIVERS
                && (self.add_live(&eligible, &mut partners)
                    || self.add_stray(&eligible, &mut partners))
            {}
        }
        effects.extend(partners.into_iter().map(|to| Effect::Send { to, message: self.open() }));
        effects
    }

    /// Chooses the partners of a round.
    fn begin_round(&mut self, now: Duration, eligible: impl Fn(&N) -> bool, partners: &mut Vec<N>) {
        if self.counters.rounds == 0 {
            // The first partner learns of this node and passes the news on. Exchanges with several
            // nodes would transfer the same data several times.
            self.news.clear();
        }
        self.counters.rounds += 1;
        // 0.9 to 1.1 intervals.
        let percent = 90 + self.random.below(21) as u32;
        self.next_round = now.saturating_add((self.config.interval / 100).saturating_mul(percent));
        let _ = self.add_live(&eligible, partners) || self.add_stray(&eligible, partners);
        let live = self.peers.len().saturating_sub(self.watch.down().count());
        let every = STRAY_EVERY_MAX.min(1 + live);
        if self.random.below(every) == 0 {
            self.add_stray(eligible, partners);
        }
        // Only rounds watch other nodes. If news did as well, a suspicion, which is news, would
        // lead to more suspicions wherever nodes pause often.
        for id in partners {
            if self.states.get(id).is_some_and(|state| !state.stamp.suspected) {
                self.watch.expect(id, now.saturating_add(self.config.answer_timeout));
            }
        }
    }

    /// Adds the next live node. Returns whether there is one.
    fn add_live(&mut self, eligible: impl Fn(&N) -> bool, partners: &mut Vec<N>) -> bool {
        let watch = &self.watch;
        let accepts = |id: &N| !watch.is_down(id) && !partners.contains(id) && eligible(id);
        let live = self.peers.draw(&mut self.random, accepts);
        partners.extend(live.clone());
        live.is_some()
    }

    /// Adds a random node that may belong to a separated group: a dead one, or a seed from which
    /// nothing was received. Returns whether there is one.
    fn add_stray(&mut self, eligible: impl Fn(&N) -> bool, partners: &mut Vec<N>) -> bool {
        let seeds = self.seeds.iter().filter(|seed| !self.peers.contains(seed));
        let strays = seeds.chain(self.watch.down());
        let strays: Vec<&N> = strays.filter(|id| !partners.contains(id) && eligible(id)).collect();
        let stray = strays.get(self.random.below(strays.len())).map(|id| (*id).clone());
        partners.extend(stray.clone());
        stray.is_some()
    }

    /// Tries a silent node again, and asks others to try it, too.
    fn ask_others(
        &mut self,
        target: &N,
        eligible: impl Fn(&N) -> bool,
        effects: &mut Effects<N, P>,
    ) {
        let mut asked = Vec::from([target.clone()]);
        while asked.len() <= RECEIVERS && self.add_live(&eligible, &mut asked) {}
        effects.push(Effect::Send { to: target.clone(), message: self.open() });
        for to in asked.into_iter().skip(1) {
            effects.push(self.send(to, Message::Try { target: target.clone() }));
        }
    }

    /// Suspects a node that answers neither to this node nor to others.
    fn suspect(&mut self, id: &N, now: Duration) {
        let Some(state) = self.states.get(id).filter(|state| !state.stamp.suspected) else {
            return;
        };
        let mut state = state.clone();
        state.stamp.suspected = true;
        // The entry exists already, so there is room.
        let _ = self.states.insert(id.clone(), state);
        self.watch.state_changed(id, Some(now.saturating_add(self.config.denial_timeout)));
        self.news.add();
        self.counters.suspicions += 1;
    }

    /// The opening of an extra exchange, which the caller may send to any node.
    pub fn open(&mut self) -> Message<N, P::Message> {
        self.counters.messages_sent += 1;
        Message::Exchange(Exchange {
            step: 0,
            states: Some(reconcile::open(&mut self.states)),
            payload: Some(self.payload.open()),
        })
    }

    pub(crate) fn send(&mut self, to: N, message: Message<N, P::Message>) -> Effect<N, P::Message> {
        self.counters.messages_sent += 1;
        Effect::Send { to, message }
    }

    /// Introduces a node from which no message has been received. From now on it is contacted, and
    /// watched.
    ///
    /// `bytes` is its presumed state: from an operator, with a `boot` of 0, or from an earlier
    /// time, with the boot counter of that run. It is published as a
    /// [placeholder](Incarnation::is_placeholder), which any state of a run with this counter or a
    /// later one replaces.
    ///
    /// Does nothing if the node has a state already, or if there is no room.
    pub fn introduce(&mut self, id: N, boot: u64, bytes: Vec<u8>, now: Duration) {
        let wanted = id != self.id
            && !self.removed.contains(&id)
            && bytes.len() <= self.state_bytes_max()
            && self.states.get(&id).is_none();
        let state = NodeState::placeholder(boot, bytes);
        if wanted && self.states.insert(id.clone(), state).is_ok() {
            self.peers.add(&id, &self.config, now);
        }
    }

    /// Forgets a departed node and ignores it from now on. Call this on every node; until then, the
    /// others keep offering its state.
    ///
    /// The ids of removed nodes are kept in memory.
    pub fn remove(&mut self, id: N) {
        if id == self.id {
            return;
        }
        self.states.remove(&id);
        self.peers.remove(&id);
        self.watch.remove(&id);
        self.seeds.retain(|seed| *seed != id);
        self.removed.insert(id);
    }

    /// Whether a node is taken for dead: it was suspected, and has not denied it in time. All nodes
    /// learn of suspicions and denials, so they soon agree.
    #[must_use]
    pub fn is_down(&self, id: &N) -> bool {
        self.watch.is_down(id)
    }

    /// All nodes that are [down](Self::is_down).
    pub fn down(&self) -> impl Iterator<Item = &N> {
        self.watch.down()
    }

    /// Records an answered call to a node outside of gossip.
    pub fn call_succeeded(&mut self, id: &N, now: Duration) {
        if let Some(detector) = self.peers.detector_mut(id) {
            detector.success(now);
        }
    }

    /// Records a call to a node outside of gossip that failed or timed out.
    pub fn call_failed(&mut self, id: &N, now: Duration) {
        if let Some(detector) = self.peers.detector_mut(id) {
            detector.failure(now);
        }
    }

    /// This node's own opinion of another one, for deciding which node to call: the phi of the
    /// failed calls, plus the [threshold](crate::DetectorConfig::threshold) if the node
    /// [is down](Self::is_down). `None` for an unknown node and for this node itself.
    #[must_use]
    pub fn phi(&self, id: &N, now: Duration) -> Option<f64> {
        let down = if self.is_down(id) { self.config.detector.threshold } else { 0.0 };
        self.peers.detector(id).map(|detector| detector.phi(now) + down)
    }

    /// Whether to avoid calls to a node: it is down, or calls to it fail. Other nodes may disagree.
    /// An unknown node is not suspected.
    #[must_use]
    pub fn is_suspect(&self, id: &N, now: Duration) -> bool {
        self.phi(id, now).is_some_and(|phi| phi >= self.config.detector.threshold)
    }

    /// When this node last received a message or an answered call from a known node, or learned of
    /// it.
    #[must_use]
    pub fn last_alive(&self, id: &N) -> Option<Duration> {
        self.peers.detector(id).map(crate::PhiAccrual::last_alive)
    }

    /// All known nodes except this one, in order: nodes with a state, and nodes that have sent a
    /// message.
    pub fn peers(&self) -> impl Iterator<Item = &N> {
        self.peers.iter()
    }

    /// This node's id.
    #[must_use]
    pub fn id(&self) -> &N {
        &self.id
    }

    /// The latest known state of a node.
    #[must_use]
    pub fn state(&self, id: &N) -> Option<&NodeState> {
        self.states.get(id)
    }

    /// The states of all nodes, including this one.
    #[must_use]
    pub fn states(&self) -> &VersionedMap<N, NodeState> {
        &self.states
    }

    /// The payload.
    #[must_use]
    pub fn payload(&self) -> &P {
        &self.payload
    }

    /// The payload, to merge data into it. Call this only for a change, since the next tick then
    /// contacts other nodes. They also send back anything that is removed.
    pub fn payload_mut(&mut self) -> &mut P {
        self.news.add();
        &mut self.payload
    }

    /// Like [`payload_mut`](Self::payload_mut), for a change that can wait for the next exchange.
    pub fn payload_mut_quietly(&mut self) -> &mut P {
        &mut self.payload
    }

    /// The counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        let mut counters = self.counters;
        counters.states_refused += self.states.refused();
        counters
    }
}
