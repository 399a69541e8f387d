//! The rules of keepers hold in random schedules, and each simpler rule fails in a written one.
//!
//! Those of `dynkv-partition` are entries of `.ci/mutations`, which name these tests.

use dynkv_models::{
    engine::{Coverage, Model, batch::walk_all, shrink::shrink},
    keepers::{
        ALL,
        Bug::{self, *},
        GOOD_DISK,
        Kind::*,
        STAYS_DELETED, Set,
        Step::{self, *},
        World,
    },
};

const A: Set = 1;
const B: Set = 2;
const C: Set = 4;
const D: Set = 8;
const E: Set = 16;
const F: Set = 32;
const ABC: Set = A | B | C;

#[test]
fn random_schedules_keep_every_promise() {
    let batch = walk_all(600, 1, |seed| World::schedule(seed, None));
    if let Some((seed, world, failure)) = batch.failed {
        panic!("seed {seed}\n{}", shrink(&world, failure).show(&world));
    }
    let events = batch.coverage.sorted();
    assert!(events.len() == 10 && events.iter().all(|&(_, count)| count >= 20), "{events:?}");
}

/// A written schedule. At first `A`, `B` and `C` are the replicas, and `D` is the fallback.
#[derive(Default)]
struct Script(Vec<(usize, Step)>);

fn limited() -> Script {
    Script::default().on(ALL, &[Limit])
}

/// The lists are closed, and name only the wanted nodes.
fn settled() -> Script {
    limited().settle()
}

impl Script {
    fn on(mut self, nodes: Set, steps: &[Step]) -> Script {
        for &step in steps {
            self.0.extend((0..6).filter(|at| nodes & 1 << at != 0).map(|at| (at, step)));
        }
        self
    }

    fn settle(self) -> Script {
        self.on(ALL, &[Resign, Sync, Run(RollCall, ALL)])
    }

    fn ring(self, homes: Set, fallback: Set) -> Script {
        self.on(B, &[Ring(homes, fallback.ilog2() as usize), TellHistory(ALL)])
    }

    fn enrol(self, nodes: Set, at: Set) -> Script {
        self.on(nodes, &[Run(Enrol, at), Sync])
    }

    fn new_disk(self, nodes: Set, fault: Step) -> Script {
        self.on(nodes, &[fault, Run(Admit, ALL), TellHistory(ALL)]).enrol(nodes, ALL)
    }

    fn switch(self) -> Script {
        self.on(C, &[Switch, TellEpoch(ALL)])
    }

    fn d_replaces_a(self, fallback: Set) -> Script {
        self.ring(B | C | D, fallback).on(D, &[Run(Join, B | C)]).switch()
    }

    fn collect(self) -> Script {
        self.on(C, &[Delete, Collect(ALL)])
    }

    /// The first promise that the schedule breaks.
    fn broken(&self, bug: Option<Bug>) -> Option<&'static str> {
        let world = World::schedule(0, bug).0;
        let coverage = &mut Coverage::default();
        let mut state = world.start();
        let walked = self.0.iter().try_for_each(|step| world.apply(&mut state, step, coverage));
        let ended = walked.and_then(|()| world.quiesce(&mut state, &mut Vec::new(), coverage));
        ended.err().map(|it| it.promise)
    }

    fn holds(&self) {
        assert_eq!(self.broken(None), None);
    }

    /// Checks that the schedule breaks `promise` with the bug, and nothing without it.
    fn breaks(&self, bug: Bug, promise: &str) {
        self.holds();
        assert_eq!(self.broken(Some(bug)), Some(promise), "{bug:?}");
    }
}

#[test]
fn displaced_keeper_stays_listed() {
    let displaced = settled().on(D, &[Put]).ring(ABC, E).enrol(E, ABC);
    let script = displaced.on(ABC, &[Run(RollCall, !D)]).collect();
    script.breaks(SilenceDenies, GOOD_DISK);
}

#[test]
fn enrolment_outlasts_a_move() {
    settled().ring(ABC, E).enrol(E, A).d_replaces_a(A).collect().holds();

    let moving = || settled().ring(C | D | F, E).enrol(F, ABC);
    let end = |it: Script| it.on(E, &[Put]).switch().ring(C | D | F, A).settle().collect();
    let join = [Run(Join, A | B)];
    end(moving().on(D | F, &join).enrol(E, A | B)).holds();
    end(moving().enrol(E, A | B).on(D | F, &join)).holds();
}

#[test]
fn enrolment_outlasts_most_replicas() {
    let lost = settled().ring(ABC, E).enrol(E, A | B).ring(ABC, D).new_disk(A | B, Lose);
    let voted = lost.on(A | B, &[Run(Join, C)]).switch().on(A | B, &[Refilled]);
    voted.collect().holds();
}

#[test]
fn new_keeper_is_no_old_disk() {
    let script = settled().collect().ring(ABC, E).on(A, &[Put, Run(Send, E)]).enrol(E, ABC);
    script.holds();
}

#[test]
fn former_replicas_decide_nothing() {
    let enrolled = settled().ring(D | E | F, A).enrol(E | F, A | B);
    let moved = enrolled.on(D | E | F, &[Run(Join, A | B)]).on(D, &[Switch, TellEpoch(!C)]);
    moved.ring(ABC, D).collect().holds();
}

#[test]
fn denial_holds_until_the_next_enrolment() {
    let denied =
        limited().on(E | F, &[Resign, Sync]).on(ABC, &[Begin(RollCall), Reach(RollCall, ALL)]);
    let struck = denied.ring(ABC, E).enrol(E, ABC).ring(ABC, D).on(ABC, &[End(RollCall)]);
    struck.collect().holds();

    let listed = settled().ring(ABC, E).on(E, &[Begin(Enrol), Reach(Enrol, ABC)]);
    let struck = listed.ring(ABC, D).settle().on(E, &[End(Enrol), Sync]);
    struck.collect().holds();

    let struck = limited().on(ALL, &[Resign, Run(RollCall, ALL), Crash]);
    struck.collect().holds();
}

#[test]
fn list_closes_over_every_disk() {
    settled().new_disk(E, Lose).collect().breaks(NewDiskKeeps, GOOD_DISK);

    let denied = Script::default().on(B | C | E, &[Limit]).settle();
    let admitted = denied.on(E, &[Lose, Run(Admit, A | D | F)]).on(ALL, &[TellHistory(ALL)]);
    let closed = admitted.on(!E, &[Resign, Sync, Run(RollCall, !E)]);
    closed.d_replaces_a(A).collect().holds();
}

#[test]
fn awaited_disk_misses_no_round() {
    let away = |node| limited().on(node, &[Put]).settle().new_disk(node, Unmount);
    away(E).settle().collect().new_disk(E, Return).breaks(NewDiskDenies, GOOD_DISK);
    away(D).collect().new_disk(D, Return).breaks(NewDiskAgrees, GOOD_DISK);
    let back = away(E).on(E, &[Return, Run(Admit, ALL), Refilled]);
    back.settle().collect().enrol(E, ABC).holds();
}

#[test]
fn restored_disk_keeps_its_agreement() {
    let script = settled().on(D, &[Put, Snapshot]).collect().new_disk(D, Restore);
    script.holds();
}

/// `E` has handed over a value, which a copy of its disk still has.
fn copied() -> Script {
    limited().on(E, &[Put, Snapshot, Run(Send, C)])
}

const AGREE: &[Step] = &[Delete, Run(Send, ALL), Run(Ask, ALL), Run(Prepare, ALL)];
const REMOVE: &[Step] = &[Run(Decide, ALL), Run(Remove, ALL)];

#[test]
fn enrolment_ends_an_undecided_round() {
    // The new disk of `A` knows only the first epoch, so it takes itself for wanted.
    let stale = copied().d_replaces_a(F).settle().on(A, &[Lose, Run(Admit, ALL)]);
    let removed = stale.on(E, &[RollBack]).on(C, AGREE).enrol(A, ALL).on(C, REMOVE);
    let script = removed.on(E, &[Run(Send, A); 2]).on(A, &[Run(Send, C)]);
    script.holds();
}

#[test]
fn rounds_exceed_agreements_of_former_keepers() {
    // Only `E` agrees to a round with a high number.
    let asked = settled().ring(ABC, E).enrol(E, ABC).settle().on(E, &[Put, Run(Ask, ALL)]);
    let agreed = asked.on(E, &[Run(Prepare, E), Snapshot, Run(Send, C)]);
    let script = agreed.ring(ABC, D).enrol(D, ABC).settle().collect().new_disk(E, Restore);
    script.holds();
}

#[test]
fn rolled_back_keeper_agrees_to_no_later_round() {
    let unlisted = || copied().settle().on(E, &[RollBack]);
    let spread = [Run(Prepare, E), Run(Send, C)];
    let asked = unlisted().on(C, AGREE).on(E, &[Ring(ABC, 4), Run(Ask, ALL)]);
    asked.on(C, REMOVE).on(E, &spread).breaks(AskChecksNothing, STAYS_DELETED);

    let asked = unlisted().ring(A | B | E, D).on(E, &[Run(Ask, ALL)]);
    let removed = asked.on(C, &[Ring(ABC, 3), TellHistory(!E)]).collect();
    removed.on(E, &spread).holds();
}

#[test]
fn round_waits_for_an_agreement_on_disk() {
    let unsynced = settled().on(D, &[Put, FailSync]).on(C, AGREE);
    unsynced.on(C, REMOVE).on(D, &[Crash]).collect().holds();
}

#[test]
fn state_from_before_a_round_is_refused() {
    let delayed = settled().on(D, &[Put, Begin(Send)]);
    delayed.collect().on(D, &[Reach(Send, ABC)]).holds();
}

#[test]
fn guest_of_an_old_replica_looks_old() {
    let copied = settled().on(A, &[Put, Run(Send, ALL), Snapshot]).collect().on(A, &[RollBack]);
    // The denial of `D` makes `A` promise the round that it has missed.
    let displaced = copied.ring(ABC, E).enrol(E, B | C).on(D, &[Resign, Sync]);
    let promised = displaced.on(A, &[Run(RollCall, ALL)]);
    let guest = promised.on(B, &[Lose, Run(Admit, ALL), TellHistory(ALL)]).enrol(B, A);
    guest.on(A, &[Run(Send, B); 2]).on(B, &[Run(Send, C); 2]).holds();
}

/// A limit of the rules.
#[test]
fn rolled_back_replica_forgets_a_keeper() {
    let forgotten = settled().on(B, &[Snapshot]).ring(ABC, E).enrol(E, A | B).on(B, &[RollBack]);
    let moved = forgotten.on(A, &[TellHistory(B)]).d_replaces_a(A);
    moved.collect().breaks(TrustInLists, GOOD_DISK);
}
