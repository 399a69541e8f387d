//! The ring as text: a circle of letters, one for the owner of each partition.

use dynkv_client::ring::{Member, PartitionId, Ring};

/// The drawing has this many lines, unless the names of very many nodes need more.
pub(super) const LINES: usize = 15;
/// Each line of the circle has this many columns: cells of terminals are twice as high as wide.
pub(super) const COLUMNS: usize = 2 * LINES;
/// The radius of the hole, in lines.
const HOLE: f64 = 3.0;
/// Room for the names beside the circle, in a terminal of 80 columns.
const NAMES_WIDTH: usize = 80 - COLUMNS - 3;
/// At most so many columns of names.
const NAME_COLUMNS_MAX: usize = 4;

/// The marks of the nodes, in the order of their ids. Further nodes share the last one.
const MARKS: &str = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789*";

/// Draws the ring, clockwise from the top, with the names of the nodes beside it.
pub(super) fn draw(ring: &Ring) -> String {
    let names = names(ring);
    let height = names.len().max(LINES);
    let (circle_from, names_from) = ((height - LINES) / 2, (height - names.len()) / 2);
    let mut circle = owners(ring).into_iter();
    let mut names = names.into_iter();
    let mut text = String::new();
    for line in 0..height {
        let drawn = if line >= circle_from { circle.next() } else { None };
        let drawn = drawn.unwrap_or_else(|| " ".repeat(COLUMNS));
        let name = if line >= names_from { names.next() } else { None }.unwrap_or_default();
        text.push_str(format!("{drawn}   {name}").trim_end());
        text.push('\n');
    }
    text
}

/// The mark of the node with this place in its list.
fn mark(index: usize) -> String {
    char::from(MARKS.as_bytes()[index.min(MARKS.len() - 1)]).into()
}

/// The circle with the mark of the first home replica of each partition.
fn owners(ring: &Ring) -> Vec<String> {
    let owner = |partition: u32| {
        let first = ring.homes(PartitionId(partition)).first();
        ring.members().position(|member| Some(&member.id) == first)
    };
    let partitions = ring.partitions().get();
    let marks = |line: [Option<u32>; COLUMNS]| {
        line.map(|cell| cell.and_then(owner).map_or(" ".into(), mark))
    };
    with_title(partitions, cells(partitions).map(marks))
}

/// The cells of the circle, each with the first of the partitions that share it.
pub(super) fn cells(partitions: u32) -> [[Option<u32>; COLUMNS]; LINES] {
    // All cells between the two radii, clockwise. They share the partitions evenly.
    let mut cells = Vec::new();
    for line in 0..LINES {
        for column in 0..COLUMNS {
            let x = (column as f64 + 0.5 - COLUMNS as f64 / 2.0) / 2.0;
            let y = line as f64 + 0.5 - LINES as f64 / 2.0;
            let radius = x.hypot(y);
            if radius >= HOLE && radius <= LINES as f64 / 2.0 {
                let angle = x.atan2(-y).rem_euclid(std::f64::consts::TAU);
                cells.push((angle, line, column));
            }
        }
    }
    cells.sort_by(|a, b| a.0.total_cmp(&b.0));
    let mut grid = [[None; COLUMNS]; LINES];
    for (index, (_, line, column)) in cells.iter().enumerate() {
        grid[*line][*column] = Some((index * partitions as usize / cells.len()) as u32);
    }
    grid
}

/// The lines of the circle, each [`COLUMNS`] wide, with the number of partitions in its hole.
pub(super) fn with_title(partitions: u32, mut grid: [[String; COLUMNS]; LINES]) -> Vec<String> {
    for (line, text) in [(LINES / 2 - 1, partitions.to_string()), (LINES / 2, "partitions".into())]
    {
        let from = (COLUMNS - text.len()) / 2;
        for (column, letter) in text.chars().enumerate() {
            grid[line][from + column] = letter.into();
        }
    }
    grid.into_iter().map(|line| line.concat()).collect()
}

/// The marks and names of the nodes, in as few columns as fit beside the circle.
fn names(ring: &Ring) -> Vec<String> {
    let nodes: Vec<&Member> = ring.members().collect();
    let columns = nodes.len().div_ceil(LINES).clamp(1, NAME_COLUMNS_MAX);
    let lines = nodes.len().div_ceil(columns);
    let width = NAMES_WIDTH / columns;
    let entry = |index: usize| {
        let member = nodes.get(index)?;
        let share = format!("{:.1} %", ring.share(&member.id) * 100.0);
        let id = member.id.to_string();
        // Shares and zones are also in the table below: they are left out where room is scarce.
        let text = match columns {
            1 => format!("{}  {share:>7}  zone {}", shorten(&id, 16), member.zone_name()),
            2 => format!("{} {share:>6}", shorten(&id, width - 11)),
            _ => shorten(&id, width - 3),
        };
        let text = shorten(&text, width - 2);
        let padding = (width - 2).saturating_sub(text.chars().count());
        Some(format!("{} {text}{}", mark(index), " ".repeat(padding)))
    };
    (0..lines)
        .map(|line| (0..columns).filter_map(|column| entry(column * lines + line)).collect())
        .collect()
}

/// At most `width` characters of `text`.
fn shorten(text: &str, width: usize) -> String {
    match text.chars().count() > width {
        true => text.chars().take(width.saturating_sub(1)).chain(['~']).collect(),
        false => text.to_owned(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeSet;

    use dynkv_client::ring::PartitionCount;

    use super::*;

    /// A ring with nodes n1, n2, ... in two zones.
    pub(in super::super) fn ring(partitions: u32, nodes: usize) -> Ring {
        let member = |number: usize| {
            let zone = if number.is_multiple_of(2) { "eu-a" } else { "eu-b" };
            Member::new(format!("n{number}").parse().unwrap()).with_zone(zone)
        };
        let mut ring = Ring::empty(PartitionCount::new(partitions).unwrap(), 3);
        (1..=nodes).for_each(|number| ring.join(member(number)).unwrap());
        ring
    }

    #[test]
    fn drawing_fits_into_80_columns_and_names_all_nodes() {
        for nodes in [1, 2, 3, 15, 16, 30, 31, 50, 70] {
            let drawing = draw(&ring(256, nodes));
            let lines: Vec<&str> = drawing.lines().collect();
            assert!(lines.iter().all(|line| line.chars().count() <= 80), "{drawing}");
            assert_eq!(lines.len(), LINES.max(nodes.div_ceil(NAME_COLUMNS_MAX)), "{drawing}");
            let words: BTreeSet<&str> = drawing.split_whitespace().collect();
            for node in 1..=nodes {
                assert!(words.contains(&format!("n{node}")[..]), "n{node} of {nodes}: {drawing}");
            }
        }
    }

    #[test]
    fn every_partition_is_in_the_circle() {
        // With so many nodes, most partitions have an owner of their own.
        let ring = ring(64, 50);
        let drawing = owners(&ring).concat().replace("partitions", "");
        let owners = ring.partitions().ids().map(|partition| ring.homes(partition)[0]);
        let owners: BTreeSet<_> = owners.collect();
        for (index, member) in ring.members().enumerate() {
            let is_drawn = drawing.contains(&mark(index));
            assert_eq!(is_drawn, owners.contains(&member.id), "{}: {drawing}", member.id);
        }
        let empty = Ring::empty(PartitionCount::new(4).unwrap(), 3);
        assert!(draw(&empty).contains("partitions"));
    }
}
