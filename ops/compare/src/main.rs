//! Compares four crates of dynkv with alternatives. `README.md` describes the method.

mod gossip;
mod merkle;
mod ring;
mod state;

use std::fmt::Display;

use rustix::time::{ClockId, clock_gettime};

/// A generator that gives the same numbers on every machine.
type Random = rand::rngs::Xoshiro256PlusPlus;

fn main() {
    ring::compare();
    merkle::compare();
    gossip::compare();
    state::compare();
}

/// Begins a Markdown table.
fn header(title: &str, columns: &[&str]) {
    println!();
    row(title, columns);
    println!("|---|{}", "---|".repeat(columns.len()));
}

fn row(title: &str, cells: impl IntoIterator<Item = impl Display>) {
    let cells: String = cells.into_iter().map(|cell| format!(" {cell} |")).collect();
    println!("| {title} |{cells}");
}

fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The median CPU time of each task. The tasks alternate, so that other load affects them alike.
fn cpu_seconds<const N: usize>(tasks: [&dyn Fn(); N]) -> [f64; N] {
    let time = |task: &dyn Fn()| {
        let start = clock_gettime(ClockId::ThreadCPUTime);
        task();
        let spent = clock_gettime(ClockId::ThreadCPUTime) - start;
        spent.tv_sec as f64 + spent.tv_nsec as f64 / 1e9
    };
    let rounds: Vec<_> = (0..9).map(|_| tasks.map(time)).collect();
    std::array::from_fn(|task| median(rounds.iter().map(|round| round[task])))
}
