//! The ring beside the hosts of the overview.
//!
//! Its partitions are sorted, and not in the order of their positions: first those in trouble, the
//! worst first, and then the others by host. So the size of an arc is its share of the data.

use std::collections::BTreeSet;

use dynkv_admin::hosts::Host;
use dynkv_admin::live::Live;
use dynkv_client::ring::{PartitionId, Ring};

use super::drawing::{COLUMNS, LINES, cells, with_title};
use super::overview::paint;
use crate::text;

const GAP: &str = "   ";

/// The columns before the table.
pub(super) const WIDTH: usize = COLUMNS + GAP.len();

/// The patterns and colours of the hosts, in turn. They are calmer than the marks of trouble.
const FILLS: [(&str, u8); 3] = [(":", 32), (".", 94), ("=", 92)];

/// What the ring shows of a partition, in clockwise order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Arc {
    Unknown,
    /// It has only so many copies in reach.
    Lacking(usize),
    Moving,
    /// It is well, and its first home replica is on the host in this row of the table.
    Host(usize),
}

/// The colour for partitions with so many copies in reach. Only those without any are red.
pub(super) fn colour_of(copies: usize, planned: usize) -> u8 {
    match copies {
        0 => 41,
        _ if 2 * copies <= planned => 35,
        _ if copies < planned => 33,
        _ => 32,
    }
}

pub(super) struct HostRing<'a> {
    /// One entry for each partition, sorted.
    arcs: Vec<Arc>,
    hosts: &'a [Host],
    planned: usize,
    colours: bool,
}

impl<'a> HostRing<'a> {
    /// `hosts` has the order of the table.
    pub(super) fn new(ring: &Ring, live: &Live, hosts: &'a [Host], colours: bool) -> HostRing<'a> {
        let planned = ring.homes(PartitionId(0)).len();
        let arc = |partition: PartitionId| match live.copies(partition) {
            None => Arc::Unknown,
            Some(copies) if copies < planned => Arc::Lacking(copies),
            Some(_) if live.moving.binary_search(&partition.0).is_ok() => Arc::Moving,
            Some(_) => {
                let first = ring.homes(partition).first();
                let row =
                    first.and_then(|node| hosts.iter().position(|it| it.nodes.contains(node)));
                row.map_or(Arc::Unknown, Arc::Host)
            }
        };
        let mut arcs = Vec::from_iter(ring.partitions().ids().map(arc));
        arcs.sort_unstable();
        HostRing { arcs, hosts, planned, colours }
    }

    /// Draws the ring on the left of `table`.
    pub(super) fn beside(&self, table: &[String]) -> Vec<String> {
        let ring = self.lines();
        let table_from = LINES.saturating_sub(table.len()) / 2;
        let line = |number: usize| {
            let left = ring.get(number).map_or("", String::as_str);
            let row = number.checked_sub(table_from).and_then(|row| table.get(row));
            format!("{left:COLUMNS$}{GAP}{}", row.map_or("", String::as_str)).trim_end().to_owned()
        };
        (0..LINES.max(table.len())).map(line).collect()
    }

    pub(super) fn legend(&self) -> String {
        let arcs = BTreeSet::from_iter(self.arcs.iter().copied());
        let lacking = arcs.iter().filter(|arc| matches!(arc, Arc::Lacking(_)));
        let digits = Vec::from_iter(lacking.map(|arc| self.mark(*arc)));
        let mut parts = Vec::new();
        if arcs.contains(&Arc::Unknown) {
            parts.push(format!("{} unknown", self.mark(Arc::Unknown)));
        }
        if !digits.is_empty() {
            parts.push(format!("digits ({}) are the copies in reach", digits.join(", ")));
        }
        if arcs.contains(&Arc::Moving) {
            parts.push(format!("{} moves", self.mark(Arc::Moving)));
        }
        if matches!(arcs.last(), Some(Arc::Host(_))) {
            let arcs = if parts.is_empty() { "arcs" } else { "other arcs" };
            parts.push(format!("{arcs} show the first home replicas"));
        }
        format!("ring: {}", parts.join("; "))
    }

    fn lines(&self) -> Vec<String> {
        let partitions = self.arcs.len() as u32;
        let arc_of = |cell: Option<u32>| cell.map(|first| self.arcs[first as usize]);
        let arcs = cells(partitions).map(|line| line.map(arc_of));
        let mut grid = arcs.map(|line| line.map(|arc| arc.map_or(" ".into(), |it| self.mark(it))));
        for (row, host) in self.hosts.iter().enumerate() {
            let name = text::one_line(&host.name);
            let mut labels = vec![format!(" {name} ")];
            // Beside the digits of an arc, a name without spaces would be misread.
            if !self.arcs.iter().any(|arc| matches!(arc, Arc::Lacking(_))) {
                labels.push(name);
            }
            let place = labels
                .into_iter()
                .find_map(|label| Some((place_for(&arcs, Arc::Host(row), label.len())?, label)));
            // Other characters may be wider than a column.
            if let Some(((line, from), label)) = place.filter(|(_, label)| label.is_ascii()) {
                for (cell, letter) in grid[line][from..].iter_mut().zip(label.chars()) {
                    *cell = letter.into();
                }
            }
        }
        with_title(partitions, grid)
    }

    fn mark(&self, arc: Arc) -> String {
        let (sign, colour) = match arc {
            Arc::Unknown => ("?".into(), 35),
            Arc::Lacking(copies) => (copies.min(9).to_string(), colour_of(copies, self.planned)),
            Arc::Moving => ("+".into(), 36),
            Arc::Host(row) => {
                // The last host is a neighbour of the first.
                let meets_first = row > 0 && row + 1 == self.hosts.len() && row % FILLS.len() == 0;
                let (sign, colour) = FILLS[if meets_first { 1 } else { row % FILLS.len() }];
                (sign.into(), colour)
            }
        };
        paint(&sign, colour, self.colours)
    }
}

/// The line and the first column for a label of `width` columns, near the middle of `arc`.
fn place_for(
    arcs: &[[Option<Arc>; COLUMNS]; LINES],
    arc: Arc,
    width: usize,
) -> Option<(usize, usize)> {
    let mut runs = Vec::new();
    for (line, cells) in arcs.iter().enumerate() {
        let mut from = 0;
        for run in cells.chunk_by(PartialEq::eq) {
            if run[0] == Some(arc) {
                runs.push((line, from, run.len()));
            }
            from += run.len();
        }
    }
    let size: usize = runs.iter().map(|(.., length)| length).sum();
    let moment: usize = runs.iter().map(|(line, _, length)| line * length).sum();
    let wide = runs.into_iter().filter(|(.., length)| *length >= width);
    let (line, from, length) = wide.min_by_key(|(line, ..)| (line * size).abs_diff(moment))?;
    Some((line, from + (length - width) / 2))
}
