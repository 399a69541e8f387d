//! Real processes under faults, judged by the simulator's checker.
//!
//! Each round has its own keys and one fault, and ends when all data is in place again. So at most
//! one disk is lost at a time. The seed fixes the choices of clients and faults, not their timing.

mod files;
mod gateway;
mod session;
mod world;

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};

use dynkv_sim::{
    checker::{Circumstances, check},
    history::{History, PutOutcome},
};
use dynkv_tests::limits::keep_real_limits;
use rand::{prelude::*, rngs::StdRng};

use self::{
    gateway::{PROTOCOLS, Route},
    session::{BUCKETS, Late, Round, Session, read_all},
    world::{FAULTS, Fault, World},
};
use crate::survival::runtime;

const SESSIONS: usize = 3;

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

#[test]
#[ignore = "`.ci/run clusters`"]
fn promises_hold_under_faults() {
    keep_real_limits();
    let seed = setting("DYNKV_FAULTS_SEED", 1);
    let until = Instant::now() + Duration::from_secs(setting("DYNKV_FAULTS_SECONDS", 0));
    let mut world = World::start();
    let run = AssertUnwindSafe(|| run(&mut world, &mut StdRng::seed_from_u64(seed), until));
    if let Err(panic) = catch_unwind(run) {
        println!("seed {seed} has failed; logs and data are in {}", world.keep().display());
        resume_unwind(panic);
    }
}

/// Each kind of late attempt, without other faults.
#[test]
#[ignore = "`.ci/run clusters`"]
fn late_attempt_undoes_no_later_write() {
    let mut world = World::start();
    world.set_buckets(false);
    let round = Round::new(0, world.gateways.clone());
    let (mut session, mut cases) = (Session::new(&round, 0, 1), Vec::new());
    for (bucket, protocol) in BUCKETS.into_iter().flat_map(|it| PROTOCOLS.map(|by| (it, by))) {
        for (held_deletes, later_deletes) in [(false, false), (true, false), (false, true)] {
            for waits in [true, false] {
                let route = Route { gateway: 0, protocol };
                let late = Late { bucket, route, held_deletes, later_deletes, waits };
                let later = runtime().block_on(session.deliver_late(late));
                cases.push((late, later.unwrap_or_else(|| panic!("writes fail: {late:?}"))));
            }
        }
    }
    let history = round.history.into_inner().unwrap();
    let last = runtime().block_on(read_all(&world.gateways, &history));
    cases.retain(|(_, later)| {
        let read = last.iter().find(|read| read.key == later.key).unwrap();
        !read.versions.iter().map(|version| &version.value).eq(&later.value)
    });
    cases.iter().for_each(|(late, later)| println!("{}: {late:?}", later.key));
    assert_eq!(cases.len(), 0, "later writes are undone");
    judge(&world, &history);
}

fn run(world: &mut World, random: &mut StdRng, until: Instant) {
    let mut histories = Vec::new();
    for lap in (0..).take_while(|lap| *lap == 0 || Instant::now() < until) {
        // With garbage collection, most damaged stores count as old copies. Without it, none does.
        world.set_buckets(lap % 2 == 1);
        let mut faults = FAULTS;
        faults.shuffle(random);
        for fault in faults {
            println!("round {}: {fault:?}", histories.len());
            let history = play(world, random, histories.len(), fault);
            judge(world, &history);
            histories.push(history);
        }
    }
    // Later faults must have left the keys of earlier rounds alone.
    histories.iter().for_each(|history| judge(world, history));
    let puts = histories.iter().flat_map(|history| &history.puts);
    let done: Vec<_> = puts.filter(|put| matches!(put.outcome, PutOutcome::Done { .. })).collect();
    let repeated = done.iter().filter(|put| put.attempts > 1).count();
    let reads: usize = histories.iter().map(|history| history.gets.len()).sum();
    println!("{} acknowledged writes, {repeated} of them repeated; {reads} reads", done.len());
    assert!(repeated > 0 && reads > 0);
}

fn play(world: &mut World, random: &mut StdRng, number: usize, fault: Fault) -> History {
    let round = Round::new(number, world.gateways.clone());
    thread::scope(|scope| {
        for number in 0..SESSIONS {
            let session = Session::new(&round, number, random.random());
            scope.spawn(|| runtime().block_on(session.run()));
        }
        let mut random = StdRng::seed_from_u64(random.random());
        let played = catch_unwind(AssertUnwindSafe(|| world.suffer(fault, &round, &mut random)));
        round.is_over.store(true, Ordering::Relaxed);
        played.unwrap_or_else(|panic| resume_unwind(panic));
    });
    world.settle();
    round.history.into_inner().unwrap()
}

fn judge(world: &World, history: &History) {
    let last = runtime().block_on(read_all(&world.gateways, history));
    let circumstances = Circumstances {
        power_lost: true,
        disks_lost: 1,
        two_disks: true,
        collects_garbage: world.has_collected,
        ..Circumstances::default()
    };
    if let Err(violation) = check(history, &last, &[], circumstances) {
        let key = violation.key.as_ref();
        for put in history.puts.iter().filter(|put| Some(&put.key) == key) {
            println!("{put:?}");
        }
        for get in history.gets.iter().chain(&last).filter(|get| Some(&get.key) == key) {
            println!("{get:?}");
        }
        panic!("{violation}");
    }
}
