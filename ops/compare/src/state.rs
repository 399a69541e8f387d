//! `dynkv-state` and `crdts` keep a map of counters on several replicas.

use std::hint::black_box;

use crdts::{CmRDT, CvRDT, Map, PNCounter};
use dynkv_state::{Actor, Change, ChangeId, Conflict, Delivery, Facts, Operation, State};
use rand::{RngExt, SeedableRng};

use crate::{Random, cpu_seconds, header, row};

const NOW_MS: u64 = 1_800_000_000_000;
const COUNTERS: usize = 20;
const INCREMENTS: usize = 1_000;

type Theirs = Map<String, PNCounter<u64>, u64>;

pub fn compare() {
    header("20 counters, 3 replicas", &["dynkv-state", "crdts"]);
    let (ours, theirs) = (replicas::<Ours>(), replicas::<Theirs>());
    let (our, their) = (merged(&ours), merged(&theirs));
    for field in (0..COUNTERS).map(name) {
        assert_eq!([our.count(&field), their.count(&field)], [3 * INCREMENTS / COUNTERS; 2]);
    }
    let sizes = [our.state.encode().len(), postcard::to_allocvec(&their).unwrap().len()];
    row("encoded state, B", sizes);

    let micros = |times: [f64; 2], count| times.map(|it| format!("{:.1}", it * 1e6 / count));
    let increments = cpu_seconds([&|| _ = black_box(incremented(our.clone(), 0)), &|| {
        _ = black_box(incremented(their.clone(), 0))
    }]);
    row("increment, µs", micros(increments, INCREMENTS as f64));
    let merges = cpu_seconds([&|| (0..100).for_each(|_| _ = black_box(merged(&ours))), &|| {
        (0..100).for_each(|_| _ = black_box(merged(&theirs)))
    }]);
    row("copying and merging the three states, µs", micros(merges, 100.0));

    // A `PNCounter` keeps one total for each actor, and a removal cannot take a part of it.
    assert_eq!([eggs::<Ours>(), eggs::<Theirs>()], [2, 8]);
    row("a reset of 6, concurrent with +2, leaves", [eggs::<Ours>(), eggs::<Theirs>()]);
}

fn name(at: usize) -> String {
    format!("item-{}", at % COUNTERS)
}

fn incremented<C: Counters>(mut map: C, replica: u64) -> C {
    let actor = Random::seed_from_u64(replica).random();
    (0..INCREMENTS).for_each(|at| map.add(actor, &name(at), 1));
    map
}

fn replicas<C: Counters>() -> [C; 3] {
    [0, 1, 2].map(|replica| incremented(C::default(), replica))
}

fn merged<C: Counters>(replicas: &[C]) -> C {
    replicas.iter().cloned().reduce(C::merge_with).unwrap()
}

/// The example in the README of `dynkv-state`.
fn eggs<C: Counters>() -> usize {
    let mut phone = C::default();
    phone.add(1, "eggs", 6);
    let mut laptop = phone.clone();
    laptop.reset(2, "eggs");
    phone.add(1, "eggs", 2);
    phone.merge_with(laptop).count("eggs")
}

trait Counters: Clone + Default {
    fn add(&mut self, actor: u64, field: &str, amount: u32);
    fn reset(&mut self, actor: u64, field: &str);
    fn merge_with(self, other: Self) -> Self;
    fn count(&self, field: &str) -> usize;
}

#[derive(Clone, Default)]
struct Ours {
    state: State,
    now_ms: u64,
}

impl Ours {
    fn write(&mut self, actor: u64, build: impl Fn(Change, &State) -> Change) {
        // The time and the actor make the id unique. `ChangeId` drops the lowest random bits.
        self.now_ms = self.now_ms.max(NOW_MS) + 1;
        let id = ChangeId::new(self.now_ms, u128::from(actor) << 64);
        let change = Operation::Change(build(Change::new(id, Delivery::Once), &self.state));
        self.state.write(&change, &Facts::at(self.now_ms), Actor(actor, 0)).unwrap();
    }
}

impl Counters for Ours {
    fn add(&mut self, actor: u64, field: &str, amount: u32) {
        self.write(actor, |change, _| change.increment(field, amount.into()));
    }

    fn reset(&mut self, actor: u64, field: &str) {
        self.write(actor, |change, state| change.replacing(state, &[field]));
    }

    fn merge_with(mut self, other: Self) -> Self {
        self.state.merge(other.state, Conflict::Siblings);
        self
    }

    fn count(&self, field: &str) -> usize {
        self.state.fields_at(self.now_ms)[field].quantity().unwrap().try_into().unwrap()
    }
}

impl Counters for Theirs {
    fn add(&mut self, actor: u64, field: &str, amount: u32) {
        let context = self.read_ctx().derive_add_ctx(actor);
        self.apply(self.update(field, context, |it, _| it.inc_many(actor, amount.into())));
    }

    fn reset(&mut self, _: u64, field: &str) {
        self.apply(self.rm(field, self.get(&field.to_owned()).derive_rm_ctx()));
    }

    fn merge_with(mut self, other: Self) -> Self {
        self.merge(other);
        self
    }

    fn count(&self, field: &str) -> usize {
        self.get(&field.to_owned()).val.unwrap().read().try_into().unwrap()
    }
}
