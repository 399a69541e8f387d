//! The wall clock and the random numbers of a node.

use std::time::{SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

/// By how many milliseconds the clocks of two hosts may differ. Beyond that, one of them is wrong.
pub const CLOCK_ERROR_MS_MAX: u64 = 60_000;

/// Bounds of the present time: the lower and the upper median of the clocks. They hold if at most
/// one clock is wrong.
pub type ClusterTime = dynkv_state::Now;

/// Wall clock and randomness, passed in so that a simulated cluster can be repeated from one seed.
///
/// Durations are measured with tokio's clock, which a test can pause. The wall clock is used only
/// for the timestamps of versions and history entries.
pub struct Env {
    wall_ms: Box<dyn Fn() -> u64 + Send + Sync>,
    random: Box<dyn Fn() -> u64 + Send + Sync>,
    uptime_ms: Box<dyn Fn() -> u64 + Send + Sync>,
}

impl Env {
    /// Takes two functions: one returns milliseconds since 1970, the other uniform 64-bit numbers.
    pub fn new(
        wall_ms: impl Fn() -> u64 + Send + Sync + 'static,
        random: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Env {
        let start = Instant::now();
        let uptime_ms = Box::new(move || start.elapsed().as_millis() as u64);
        Env { wall_ms: Box::new(wall_ms), random: Box::new(random), uptime_ms }
    }

    /// The host's clock and a generator seeded by the operating system.
    pub fn system() -> Env {
        let env = Env::new(system_ms, rand::random::<u64>);
        #[cfg(target_os = "linux")]
        let env = env.with_uptime(boot_ms);
        env
    }

    /// Replaces the clock of [`uptime_ms`](Env::uptime_ms).
    pub fn with_uptime(self, uptime_ms: impl Fn() -> u64 + Send + Sync + 'static) -> Env {
        Env { uptime_ms: Box::new(uptime_ms), ..self }
    }

    /// Milliseconds since a fixed moment, by a clock that never jumps. Unlike tokio's clock, it
    /// goes on while a Linux machine is suspended.
    pub fn uptime_ms(&self) -> u64 {
        (self.uptime_ms)()
    }

    /// Milliseconds since 1970, by the host's clock.
    pub fn wall_ms(&self) -> u64 {
        (self.wall_ms)()
    }

    /// A uniform random number.
    pub fn random(&self) -> u64 {
        (self.random)()
    }

    /// A uniform random index below `len`, or 0 if `len` is 0.
    pub fn random_below(&self, len: usize) -> usize {
        // The bias of a remainder is below 2^-50 for any list a node keeps.
        if len == 0 { 0 } else { (self.random() % len as u64) as usize }
    }

    /// For tests: a clock that stands still, and numbers that count up.
    #[cfg(test)]
    pub(crate) fn fixed(wall_ms: u64) -> Env {
        let count = std::sync::atomic::AtomicU64::new(1);
        Env::new(move || wall_ms, move || count.fetch_add(1, std::sync::atomic::Ordering::SeqCst))
    }
}

fn system_ms() -> u64 {
    // A clock before 1970 reads as 1970. A key's timestamps still increase.
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |elapsed| elapsed.as_millis() as u64)
}

#[cfg(target_os = "linux")]
fn boot_ms() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    time.tv_sec as u64 * 1000 + time.tv_nsec as u64 / 1_000_000
}
