//! The limits of a running script.

use std::fmt;
use std::time::{Duration, Instant};

use mlua::Lua;
use rustix::time::{ClockId, clock_gettime};

use crate::reply::{Reply, WORD_BYTES, beyond_limit};

/// The processor time that a job's scripts have at least. Other scripts wait meanwhile.
pub(super) const TIME_MAX: Duration = Duration::from_millis(20);

/// The weight of one value that leaves a script. A small table can repeat its parts for ever.
const VALUE_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The depth of the tables in such a value.
const DEPTH_MAX: usize = 32;

/// An error that a script cannot catch.
#[derive(Debug)]
pub(super) struct Refusal(pub(super) Reply);

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

impl std::error::Error for Refusal {}

impl From<Refusal> for mlua::Error {
    fn from(refusal: Refusal) -> mlua::Error {
        mlua::Error::external(refusal)
    }
}

/// Counts the processor time of this thread, so that a busy machine fails no script.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    allowed: Duration,
    begun: Duration,
    /// The script has time left until then. This clock is much cheaper to read.
    earliest_end: Instant,
}

impl Clock {
    pub(super) fn start(allowed: Duration) -> Clock {
        Clock { allowed, begun: thread_time(), earliest_end: Instant::now() + allowed }
    }

    pub(super) fn elapsed(&self) -> Duration {
        thread_time().saturating_sub(self.begun)
    }

    pub(super) fn check(&self) -> mlua::Result<()> {
        if Instant::now() < self.earliest_end || self.elapsed() < self.allowed {
            return Ok(());
        }
        let text = format!("the script takes more than {TIME_MAX:?}, so it has changed nothing");
        Err(Refusal(beyond_limit(text)).into())
    }
}

fn thread_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// What is left for copying one value out of a script.
pub(super) struct Budget {
    clock: Clock,
    weight: usize,
}

impl Budget {
    pub(super) fn of(lua: &Lua) -> Budget {
        Budget { clock: *lua.app_data_ref().expect("a script runs"), weight: 0 }
    }

    /// Counts an item of so many `bytes`, inside `depth` tables.
    pub(super) fn spend(&mut self, bytes: usize, depth: usize) -> mlua::Result<()> {
        self.weight += WORD_BYTES + bytes;
        if self.weight <= VALUE_BYTES_MAX && depth <= DEPTH_MAX {
            return self.clock.check();
        }
        let mib = VALUE_BYTES_MAX >> 20;
        let text = format!("a value of a script can have {mib} MiB, in {DEPTH_MAX} nested tables");
        Err(Refusal(beyond_limit(text)).into())
    }
}
