//! The ring beside the hosts of the overview, with the partitions marked that lack copies or move.

use std::collections::BTreeSet;

use dynkv_client::ring::{NodeId, PartitionId, Ring};

use super::drawing::{COLUMNS, LINES, circle, mark};
use super::overview::paint;

/// The columns that the ring and the letter of a host take before the table.
pub(super) const WIDTH: usize = COLUMNS + "  a ".len();

/// The colours of the hosts, in turn. None of them is that of a mark.
const COLOURS: [u8; 6] = [32, 34, 33, 35, 92, 94];

/// The marks with their meanings and background colours, the worse one first.
const MARKS: [(&str, &str, u8); 2] = [("!", "lacks copies", 41), ("+", "moves", 46)];

pub(super) struct HostRing<'a> {
    pub(super) ring: &'a Ring,
    /// The nodes of each host, in the order of the table.
    pub(super) hosts: Vec<&'a [NodeId]>,
    /// The partitions for each of the [`MARKS`].
    pub(super) marked: [BTreeSet<u32>; 2],
    pub(super) colours: bool,
}

impl HostRing<'_> {
    /// Draws the ring on the left of `table`, which has a header and a line for each host.
    pub(super) fn beside(&self, table: &[String]) -> Vec<String> {
        let ring = circle(self.ring.partitions().get(), |partitions| {
            let mut marks = MARKS.iter().zip(&self.marked);
            match marks.find(|(_, marked)| marked.range(partitions.clone()).next().is_some()) {
                Some(((sign, _, colour), _)) => paint(sign, *colour, self.colours),
                None => self.owner(PartitionId(partitions.start)),
            }
        });
        let table_from = LINES.saturating_sub(table.len()) / 2;
        let empty = " ".repeat(COLUMNS);
        let line = |number: usize| {
            let row = number.checked_sub(table_from).filter(|row| *row < table.len());
            let letter = row.and_then(|row| row.checked_sub(1)).map(|host| self.letter(host));
            let line = format!(
                "{}  {} {}",
                ring.get(number).unwrap_or(&empty),
                letter.as_deref().unwrap_or(" "),
                row.map_or("", |row| &table[row])
            );
            line.trim_end().to_owned()
        };
        (0..LINES.max(table.len())).map(line).collect()
    }

    pub(super) fn legend(&self) -> String {
        let mut legend = String::from("ring: a letter names the first home replica of a partition");
        for ((sign, meaning, colour), marked) in MARKS.iter().zip(&self.marked) {
            if !marked.is_empty() {
                legend += &format!(", {} {meaning}", paint(sign, *colour, self.colours));
            }
        }
        legend
    }

    fn owner(&self, partition: PartitionId) -> String {
        let first = self.ring.homes(partition).first();
        let host = first.and_then(|node| self.hosts.iter().position(|it| it.contains(node)));
        host.map_or(" ".into(), |host| self.letter(host))
    }

    fn letter(&self, host: usize) -> String {
        paint(&mark(host), COLOURS[host % COLOURS.len()], self.colours)
    }
}
