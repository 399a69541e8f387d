//! One member falls sick and stays so, and every operation is judged while the fault lasts.
//!
//! The result is a table. Each row is one simulated cluster with one [`Fault`]. In it, all
//! [`Operation`]s repeat side by side, from shortly before the fault until long into it.

mod crowd;
mod excuses;
mod faults;
mod operator;
mod probe;
mod requests;
mod row;
mod watching;

use std::fmt;

use clap::{Args, ValueEnum};
use dynkv_planted::{Bug, plant};
use dynkv_proto::Quorum;

pub use self::{
    faults::{Fault, Layout},
    probe::Cell,
    row::{Operation, Row},
};
use crate::{
    batch::{cores, in_parallel},
    checker::Violation,
    keepers::ensure,
};

/// Let one member stay sick, and print which operations still give the right answer in time.
#[derive(Args, Debug)]
pub struct Sick {
    /// Only these faults.
    #[arg(long, value_delimiter = ',')]
    pub fault: Vec<Fault>,
    /// Only these places of the sick member.
    #[arg(long, value_delimiter = ',')]
    pub layout: Vec<Layout>,
    /// Only these quorums.
    #[arg(long, value_delimiter = ',', default_value = "none,majority,local,remote")]
    pub quorum: Vec<Quorum>,
    /// Only these operations.
    #[arg(long, value_delimiter = ',')]
    pub operation: Vec<Operation>,
    /// Seed for the network and the clients. It also chooses the sick member.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Plant this bug in all nodes.
    #[arg(long, value_name = "NAME", value_parser = crate::planted::named)]
    pub bug: Option<Bug>,
    /// Print what the nodes log, for example `dynkv_node=debug`.
    #[arg(long, value_name = "FILTER", requires_all = ["fault", "layout"])]
    pub log: Option<String>,
}

/// The chosen values, or all.
fn chosen<T: ValueEnum>(values: &[T]) -> Vec<T> {
    (if values.is_empty() { T::value_variants() } else { values }).to_vec()
}

/// The name of a value on the command line.
fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

impl Sick {
    /// Runs the chosen rows.
    pub fn run(&self) -> Table {
        let (operations, seed) = (chosen(&self.operation), self.seed);
        let mut rows = Vec::new();
        for layout in chosen(&self.layout) {
            for &quorum in &self.quorum {
                let faults = chosen(&self.fault).into_iter().filter(|it| layout.has(*it));
                rows.extend(faults.map(|fault| Row { fault, layout, quorum, seed }));
            }
        }
        let rows = in_parallel(&rows, cores(), |row| {
            plant(self.bug);
            let filter = self.log.as_deref().unwrap_or_default();
            let cells = crate::node_log::with_log(filter, || row.run(&operations));
            (*row, cells.unwrap_or_else(|error| panic!("--log {filter}: {error}")))
        });
        Table { operations, rows }
    }
}

/// One cell of the table, for a planted bug.
pub(crate) fn conditions_beside_a_dead_host(seed: u64) -> Result<(), Violation> {
    let row = Row { fault: Fault::Killed, layout: Layout::Near, quorum: Quorum::Local, seed };
    let is_right = matches!(row.run(&[Operation::Condition])[..], [Cell::Right { .. }]);
    ensure(is_right, "one dead host stops no conditional write of its region")
}

/// Faults against operations.
#[derive(Debug)]
pub struct Table {
    operations: Vec<Operation>,
    rows: Vec<(Row, Vec<Cell>)>,
}

impl Table {
    /// Describes each cell that has failed, with the arguments that repeat it.
    pub fn failures(&self) -> Vec<String> {
        let mut failures = Vec::new();
        for (Row { fault, layout, quorum, seed }, cells) in &self.rows {
            for (operation, cell) in self.operations.iter().zip(cells) {
                if let Cell::Failed(what) = cell {
                    let (fault, layout, operation) = (name(fault), name(layout), name(operation));
                    failures.push(format!(
                        "{operation}: {what} (--fault {fault} --layout {layout} --quorum {quorum} --seed {seed})"
                    ));
                }
            }
        }
        failures
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<String> = self.operations.iter().map(name).collect();
        let mut line = |first: String, cells: Vec<String>| {
            write!(f, "{first:<34}")?;
            for (cell, name) in cells.iter().zip(&names) {
                write!(f, " {cell:>0$}", name.len().max(5))?;
            }
            writeln!(f)
        };
        line(String::new(), names.clone())?;
        let mut reasons = Vec::new();
        let letter = |at: usize| format!("({})", char::from(b'a' + at as u8));
        for (row, cells) in &self.rows {
            let text = |cell: &Cell| {
                let Cell::Skipped(reason) = *cell else { return cell.to_string() };
                let at = reasons.iter().position(|it| *it == reason).unwrap_or(reasons.len());
                reasons.extend((at == reasons.len()).then_some(reason));
                letter(at)
            };
            let first = format!("{} {} {}", name(&row.layout), row.quorum, name(&row.fault));
            line(first, cells.iter().map(text).collect())?;
        }
        for (at, reason) in reasons.into_iter().enumerate() {
            writeln!(f, "{} is not judged: {reason}.", letter(at))?;
        }
        writeln!(f, "A number is the longest wait for a right answer, in simulated milliseconds.")?;
        writeln!(f, "\"?\": a request that cannot be repeated met the failure, and was unknown.")?;
        write!(f, "\"named\": the operation needs the sick member, and says so.")?;
        self.failures().iter().try_for_each(|failure| write!(f, "\nFAILED {failure}"))
    }
}
