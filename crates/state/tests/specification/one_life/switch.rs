//! Checks the lifetime of a map while its bucket gains and loses `one_life`, on one replica.

use dynkv_state::*;

use super::world::Ttl::{self, *};

const PERIOD_MS: u64 = 1000;

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Adds a field.
    Add(Ttl),
    Touch(Ttl),
    Switch,
    Wait,
}

const STEPS: &[Step] = &[
    Step::Add(Unset),
    Step::Add(Never),
    Step::Add(Own(1)),
    Step::Add(Own(3)),
    Step::Add(OwnWindow(1)),
    Step::Add(Bucket(2)),
    Step::Add(BucketWindow(2)),
    Step::Touch(Own(3)),
    Step::Touch(Bucket(2)),
    Step::Switch,
    Step::Wait,
];

/// What the manual says about the map.
#[derive(Clone, Copy, Default)]
struct Expected {
    /// `None` if it never had an expiry.
    until_ms: Option<u64>,
    has_life: bool,
    is_own: bool,
}

impl Expected {
    fn begin_life(&mut self, ttl: Ttl) {
        self.has_life = true;
        self.is_own = match self.until_ms {
            None => false,
            Some(FOREVER_MS) => is_default(ttl),
            Some(_) => !matches!(ttl, Bucket(_)),
        };
    }

    fn add(&mut self, ttl: Ttl, until_ms: u64) {
        let Expected { has_life, is_own, .. } = *self;
        let longer = self.until_ms.max(Some(until_ms));
        self.until_ms = match ttl {
            Unset => self.until_ms,
            Never | Own(_) if has_life => Some(until_ms),
            Never => self.until_ms.and(longer),
            _ if is_own => self.until_ms,
            OwnWindow(_) if has_life => Some(until_ms),
            Own(_) | Bucket(_) => longer,
            OwnWindow(_) | BucketWindow(_) => self.until_ms.or(longer),
        };
        self.is_own |= has_life && !is_default(ttl);
    }

    fn touch(&mut self, ttl: Ttl, until_ms: u64) {
        if !(self.is_own && is_default(ttl)) {
            self.until_ms = self.until_ms.map(|ms| ms.max(until_ms));
        }
    }
}

fn is_default(ttl: Ttl) -> bool {
    matches!(ttl, Unset | Bucket(_) | BucketWindow(_))
}

#[derive(Clone, Default)]
struct World {
    state: State,
    expected: Option<Expected>,
    one_life: bool,
    now_ms: u64,
    history: Vec<Step>,
}

impl World {
    fn take(&mut self, step: Step) {
        self.history.push(step);
        self.now_ms += 1;
        match step {
            Step::Add(ttl) => self.add(ttl),
            Step::Touch(ttl) => {
                let until_ms = self.end_of(ttl);
                self.write(&Operation::Touch(until_ms), ttl);
                self.expected.iter_mut().for_each(|it| it.touch(ttl, until_ms));
            }
            Step::Switch => self.one_life ^= true,
            Step::Wait => self.now_ms = self.end_of(Own(1)),
        }
        self.expected.take_if(|it| it.until_ms.is_some_and(|ms| ms <= self.now_ms));
        let expected = self.expected.map(|it| it.until_ms.filter(|ms| *ms != FOREVER_MS));
        let mut shown = super::expiries(&self.state, self.now_ms);
        shown.dedup();
        assert_eq!(shown, Vec::from_iter(expected), "a wrong lifetime after {:?}", self.history);
    }

    fn add(&mut self, ttl: Ttl) {
        let until_ms = self.end_of(ttl);
        let id = ChangeId::new(self.now_ms, 0);
        let mut change = Change::new(id, Delivery::WithId).assign(&self.now_ms.to_string(), "1");
        change.expiry = match ttl {
            Unset => MapExpiry::Kept,
            Never => MapExpiry::Never,
            Own(_) | Bucket(_) => MapExpiry::Sliding(until_ms),
            OwnWindow(_) | BucketWindow(_) => MapExpiry::Window(until_ms),
        };
        self.write(&Operation::Change(change), ttl);
        let expected = self.expected.get_or_insert_default();
        if self.one_life && !expected.has_life {
            expected.begin_life(ttl);
        }
        expected.add(ttl, until_ms);
    }

    fn write(&mut self, operation: &Operation, ttl: Ttl) {
        let mut facts = Facts::at(self.now_ms);
        facts.one_life = self.one_life;
        facts.is_default = is_default(ttl);
        facts.merged = Merged::Majority;
        self.state.write(operation, &facts, Actor(1, 0)).unwrap();
    }

    fn end_of(&self, ttl: Ttl) -> u64 {
        match ttl {
            Unset | Never => FOREVER_MS,
            Own(periods) | OwnWindow(periods) | Bucket(periods) | BucketWindow(periods) => {
                (self.now_ms / PERIOD_MS + periods) * PERIOD_MS
            }
        }
    }
}

fn explore(world: &World, steps: usize) {
    for &step in STEPS {
        let mut next = world.clone();
        next.take(step);
        if steps > 1 {
            explore(&next, steps - 1);
        }
    }
}

#[test]
fn all_histories_of_three_steps() {
    explore(&World::default(), 3);
}

#[test]
#[ignore = "`.ci/run models`"]
fn all_histories_of_five_steps() {
    explore(&World::default(), 5);
}
