//! The rounds of garbage collection, and the states that a keeper accepts.
//!
//! Invariant: once a keeper has decided a round, it accepts no state from a node that has not
//! agreed to it.

use crate::{Marks, Partition, Refusal, Round, Unsynced, partition::Rounds};

impl<N> Partition<N> {
    fn rounds(&self) -> Rounds {
        self.rounds.as_deref().copied().unwrap_or_default()
    }

    /// The marks after all transactions that have run; `None` if none has written any.
    pub fn written_marks(&self) -> Option<Marks> {
        self.rounds.as_ref().map(|rounds| rounds.written)
    }

    /// The marks that are certainly on disk. They must be taken before a state is read.
    pub fn durable_marks(&self) -> Marks {
        self.rounds().durable
    }

    /// The marks to tell a node that asks for them. An agreement counts only once it is on disk.
    pub fn announced_marks(&self) -> Marks {
        let Rounds { written, durable, .. } = self.rounds();
        Marks { agreed: durable.agreed, ..written }
    }

    /// The latest round that the node has promised.
    pub fn promised(&self) -> Round {
        self.rounds().written.promise
    }

    /// Whether another node knows of a decided round to which this disk has not agreed.
    pub fn has_missed(&self, theirs: &Marks) -> bool {
        self.durable_marks().agreed < theirs.decided
    }

    /// Whether a keeper must [promise](Partition::promise) a round before it sends a state to a
    /// node with these marks. A promise whose write has failed is none.
    pub fn is_behind(&self, theirs: &Marks) -> bool {
        self.keeps() && self.durable_marks().promise < theirs.promise
    }

    /// Compares the marks of another node with those of this disk.
    ///
    /// # Errors
    /// [`Refusal::OldDisk`], or [`Refusal::NoKeeper`]: only a keeper's marks are up to date.
    pub fn compare(&self, theirs: &Marks) -> Result<(), Refusal> {
        self.check_keeper()?;
        if self.has_missed(theirs) { Err(Refusal::OldDisk) } else { Ok(()) }
    }

    fn check_keeper(&self) -> Result<(), Refusal> {
        if self.keeps() { Ok(()) } else { Err(Refusal::NoKeeper) }
    }

    /// Checks the marks of an incoming state, in the transaction that merges the state.
    ///
    /// # Errors
    /// Each [`Refusal`].
    pub fn check(&mut self, sender: &Marks) -> Result<(), Refusal> {
        self.check_keeper()?;
        let Rounds { written, pending, .. } = self.rounds();
        if *sender == written {
            return Ok(());
        }
        if sender.promise < written.promise || sender.agreed < written.decided {
            return Err(Refusal::Behind(self.announced_marks()));
        }
        self.compare(sender)?;
        // A node that has not agreed to the pending round may bring back versions that the round is
        // about to remove. So this node must not let the round be decided any more.
        if pending.is_some_and(|round| sender.agreed < round) {
            self.void_agreement();
        }
        Ok(())
    }

    pub(crate) fn void_agreement(&mut self) {
        if let Some(rounds) = &mut self.rounds {
            rounds.pending = None;
        }
    }

    /// Promises `round`, unless a later one is promised.
    pub fn promise(&mut self, round: Round) -> Unsynced {
        self.write(|marks| marks.promise = marks.promise.max(round))
    }

    /// Promises `round` and agrees to it. `decided` is the latest decided round of any keeper.
    ///
    /// # Errors
    /// Those of [`compare`](Partition::compare), and [`Refusal::Behind`] if that round or a later
    /// one is promised already.
    pub fn agree(&mut self, round: Round, decided: Round) -> Result<Unsynced, Refusal> {
        self.compare(&Marks { decided, ..Marks::default() })?;
        if round <= self.promised() {
            return Err(Refusal::Behind(self.announced_marks()));
        }
        self.rounds.get_or_insert_default().pending = Some(round);
        Ok(self.write(|marks| (marks.promise, marks.agreed) = (round, round)))
    }

    /// Records that all keepers have agreed to `round`.
    ///
    /// # Errors
    /// [`Refusal::Behind`], unless this run of the node has agreed to the round on disk, and has
    /// since accepted states only from nodes that have agreed, too.
    pub fn decide(&mut self, round: Round) -> Result<Unsynced, Refusal> {
        let Rounds { written, durable, pending } = self.rounds();
        if pending != Some(round) || written.promise != round || durable.agreed != round {
            return Err(Refusal::Behind(self.announced_marks()));
        }
        Ok(self.write(|marks| marks.decided = round))
    }

    /// Whether the garbage that `round` is about may be removed, once all keepers have decided it.
    pub fn may_drop(&self, round: Round) -> bool {
        let written = self.rounds().written;
        written.promise == round && written.decided == round
    }

    /// Takes over the `latest` marks of other nodes, for a new disk or a new keeper. Without data
    /// it has agreed to every round, because it holds nothing that a round removes.
    pub fn inherit(&mut self, latest: Marks, has_data: bool) -> Unsynced {
        self.write(|marks| {
            let own = marks.agreed;
            *marks = marks.latest(latest);
            marks.agreed = if has_data { own } else { marks.promise };
        })
    }

    fn write(&mut self, change: impl FnOnce(&mut Marks)) -> Unsynced {
        let rounds = self.rounds.get_or_insert_default();
        let before = rounds.written;
        change(&mut rounds.written);
        let marks = rounds.written;
        debug_assert!(marks.decided <= marks.promise && marks.agreed <= marks.promise, "{marks:?}");
        debug_assert!(before.latest(marks) == marks, "{before:?} goes back to {marks:?}");
        Unsynced { marks: Some(marks), role: None }
    }
}
