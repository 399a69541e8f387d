//! The ring for people: who is up, who holds how much, what moves, and what lacks copies.

use std::collections::BTreeMap;

use dynkv_admin::hosts;
use dynkv_admin::live::{Live, State};
use dynkv_client::ring::{Membership, NodeId, PartitionId};

use super::drawing::LINES;
use super::host_ring::{self, HostRing, colour_of};
use crate::{output, text};

/// With more hosts, each zone gets one line, in which each host is one mark.
const HOSTS_MAX: usize = 20;

/// The length of a bar for all partitions, and the most hosts in one line of a zone.
const BAR_MAX: usize = 36;

/// The ring is left out if the bars beside it would be shorter.
const BAR_MIN: usize = 8;

/// With more lines, the overview and its title would not fit into a terminal of 30.
const LINES_MAX: usize = 27;

/// The cells of the line that stands for the whole ring.
const STRIP_MAX: usize = 64;

/// The marks with their meanings and colours.
const MARKS: [(char, &str, u8); 4] =
    [('#', "held", 32), ('+', "arriving", 36), ('-', "leaving", 33), ('x', "out of reach", 35)];

/// The numbers of partitions of a node or a host, in the order of [`MARKS`].
type Parts = [usize; 4];

/// What the holders of the partitions lack, compared with the ring.
#[derive(Default)]
pub(super) struct Progress {
    parts: BTreeMap<NodeId, Parts>,
    /// The partitions whose holders the nodes do not tell.
    pub(super) unknown: Vec<u32>,
}

impl Progress {
    pub(super) fn of(membership: &Membership, live: &Live) -> Progress {
        let mut all = Progress::default();
        for (partition, holders) in membership.partitions().ids().zip(&live.holders) {
            let Some(holders) = holders else {
                all.unknown.push(partition.0);
                continue;
            };
            let planned = membership.ring().homes(partition);
            let arriving = Vec::from_iter(planned.iter().filter(|it| !holders.contains(it)));
            arriving.iter().for_each(|node| all.parts.entry(**node).or_default()[1] += 1);
            for node in holders {
                let [held, _, leaving, lost] = all.parts.entry(*node).or_default();
                match live.state(node) {
                    state if state >= State::CutOff => *lost += 1,
                    _ if planned.contains(node) => *held += 1,
                    _ => *leaving += 1,
                }
            }
        }
        all
    }

    /// The partitions that are on the disk of `node` now.
    pub(super) fn held_by(&self, node: &NodeId) -> usize {
        self.parts.get(node).map_or(0, |[held, _, leaving, lost]| held + leaving + lost)
    }
}

struct Host {
    /// Its region and its zone.
    place: [String; 2],
    name: String,
    /// Its planned part of all copies.
    share: f64,
    state: State,
    /// Such as `1 of 4 down`.
    state_text: String,
    parts: Parts,
    holds: usize,
    disk_bytes: Option<u64>,
}

impl Host {
    fn of(host: &hosts::Host, membership: &Membership, live: &Live, progress: &Progress) -> Host {
        let nodes = &host.nodes;
        let parts = || nodes.iter().filter_map(|node| progress.parts.get(node));
        Host {
            place: host.place(membership),
            parts: std::array::from_fn(|at| parts().map(|it| it[at]).sum()),
            holds: nodes.iter().map(|node| progress.held_by(node)).sum(),
            disk_bytes: nodes.iter().map(|node| live.disk_bytes.get(node)).sum(),
            state: nodes.iter().map(|node| live.state(node)).max().unwrap_or(State::Down),
            state_text: live.of_host(nodes),
            share: nodes.iter().map(|node| membership.ring().share(node)).sum(),
            name: host.name.clone(),
        }
    }
}

/// The hosts, and below them the state of the partitions. `shows_all` lifts [`HOSTS_MAX`].
pub(super) fn draw(
    membership: &Membership,
    live: &Live,
    shows_all: bool,
    width: usize,
    colours: bool,
) -> String {
    let progress = Progress::of(membership, live);
    let sorted = hosts::by_zone(membership);
    let hosts = Vec::from_iter(sorted.iter().map(|it| Host::of(it, membership, live, &progress)));
    let summary = summary(membership, live, &progress, colours);
    let strip = Vec::from_iter(strip(membership, live, colours));
    if hosts.len() > HOSTS_MAX && !shows_all {
        return [by_zone(&hosts, colours), summary, strip].concat().join("\n");
    }
    let partitions = membership.partitions().get() as usize;
    let table = |bar: usize, colours: bool| by_host(&hosts, partitions, bar, colours);
    let widest = table(1, false).iter().map(|line| line.chars().count()).max().unwrap_or(0);
    let room = (width + 1).saturating_sub(widest);
    let legend = vec![String::new(), legend(&hosts, partitions, colours)];
    let height = LINES.max(hosts.len() + 1) + legend.len() + 1 + summary.len();
    if room < host_ring::WIDTH + BAR_MIN || height > LINES_MAX {
        let table = table(room.clamp(BAR_MIN, BAR_MAX), colours);
        return [table, legend, summary, strip].concat().join("\n");
    }
    let ring = HostRing::new(membership.ring(), live, &sorted, colours);
    let drawn = ring.beside(&table(BAR_MAX.min(room - host_ring::WIDTH), colours));
    [drawn, legend, vec![ring.legend()], summary].concat().join("\n")
}

/// An empty line, the faults, the partitions that lack copies, and those that move.
fn summary(
    membership: &Membership,
    live: &Live,
    progress: &Progress,
    colours: bool,
) -> Vec<String> {
    let mut lines = vec![String::new()];
    lines.extend(
        live.separation.iter().cloned().chain(live.troubles()).map(|it| paint(&it, 1, colours)),
    );
    let planned = membership.ring().homes(PartitionId(0)).len();
    let some = |all: &[u32]| text::count(all.len() as u64, "partition");
    let lacking = live.lacking(membership.ring());
    for ((copies, all), line) in lacking.iter().zip(live.shortages(membership.ring())) {
        let line = paint(&line, colour_of(*copies, planned), colours);
        lines.push(format!("{line}: {}", ranges(all)));
    }
    if !progress.unknown.is_empty() {
        lines.push(format!("the nodes do not tell who holds {}", some(&progress.unknown)));
    } else if lacking.is_empty() {
        let but = if live.separation.is_some() { ", but they drift apart" } else { "" };
        lines.push(format!("every partition has {planned} of {planned} copies{but}"));
    }
    lines.push(match live.movement() {
        None if !progress.unknown.is_empty() => "`dyn transfers` shows what moves".into(),
        None => "nothing moves".into(),
        Some(movement) => format!("{movement}: {}", ranges(&live.moving)),
    });
    lines
}

/// A line for each host. A bar of `bar` characters stands for all `partitions`.
fn by_host(hosts: &[Host], partitions: usize, bar: usize, colours: bool) -> Vec<String> {
    let whole = whole_bar(hosts, partitions);
    let row = |host: &Host| {
        let Host { name, state_text, parts: [_, arriving, leaving, _], .. } = host;
        let moves = [('+', arriving), ('-', leaving)].into_iter().filter(|it| *it.1 > 0);
        let moves = String::from_iter(moves.map(|(sign, count)| format!(" {sign}{count}")));
        let cells = [
            name.clone(),
            state_text.clone(),
            host.disk_bytes.map(text::bytes).unwrap_or_default(),
            format!("{:.1} %", host.share * 100.0),
            format!("{}{moves}", host.holds),
        ];
        let mut picture = String::new();
        let mut left = bar;
        // The small parts first, so that each of them gets a character.
        for (at, count) in host.parts.into_iter().enumerate().rev() {
            let length = (count * bar / whole).max(count.min(1)).min(left);
            picture.insert_str(0, &marks(at, length, colours));
            left -= length;
        }
        (host.place.clone(), cells, picture + &".".repeat(left))
    };
    let titles = ["HOST", "STATE", "DISK", "SHARE", "PARTITIONS"];
    table(titles, &[2, 3], hosts.iter().map(row).collect())
}

/// The copies for which a full bar stands. With too few hosts, one holds several of a partition.
fn whole_bar(hosts: &[Host], partitions: usize) -> usize {
    let most: usize = hosts.iter().map(|host| host.parts.iter().sum()).max().unwrap_or(0);
    most.max(1).next_multiple_of(partitions)
}

/// The meaning of the bars.
fn legend(hosts: &[Host], partitions: usize, colours: bool) -> String {
    let used = (0..4).filter(|at| hosts.iter().any(|host| host.parts[*at] > 0));
    let marks = text::join(used.map(|at| format!("{} {}", marks(at, 1, colours), MARKS[at].1)));
    match whole_bar(hosts, partitions) / partitions {
        1 => format!("bars, of all {partitions} partitions: {marks}"),
        copies => format!("bars, of {copies} copies of all {partitions} partitions: {marks}"),
    }
}

fn by_zone(hosts: &[Host], colours: bool) -> Vec<String> {
    let mut rows = Vec::new();
    for zone in hosts.chunk_by(|one, other| one.place == other.place) {
        let up = zone.iter().filter(|host| host.state < State::CutOff).count();
        let holds = || zone.iter().map(|host| host.holds);
        let mut cells = [
            zone.len().to_string(),
            up.to_string(),
            text::bytes(zone.iter().filter_map(|host| host.disk_bytes).sum()),
            format!("{} to {}", holds().min().unwrap_or(0), holds().max().unwrap_or(0)),
        ];
        let mark = |host: &Host| match host.state < State::CutOff {
            true => marks((1..3).find(|at| host.parts[*at] > 0).unwrap_or(0), 1, colours),
            false => marks(3, 1, colours),
        };
        for some in zone.chunks(BAR_MAX) {
            rows.push((
                zone[0].place.clone(),
                std::mem::take(&mut cells),
                some.iter().map(mark).collect(),
            ));
        }
    }
    let mut lines = table(["HOSTS", "UP", "DISK", "PARTITIONS EACH"], &[2], rows);
    lines.push(
        "each mark is a host: # up, + receives, - hands over, x out of reach; --all lists them"
            .into(),
    );
    lines
}

/// A table with a picture at the end of each row. A region or a zone is named in its first row, and
/// has no column if it is the only one. The columns `numbers` are aligned to the right.
fn table<const N: usize>(
    titles: [&str; N],
    numbers: &[usize],
    rows: Vec<([String; 2], [String; N], String)>,
) -> Vec<String> {
    let places =
        Vec::from_iter((0..2).filter(|at| rows.iter().any(|it| it.0[*at] != rows[0].0[*at])));
    let header = places.iter().map(|at| ["REGION", "ZONE"][*at]).chain(titles).map(String::from);
    let cells = rows.iter().enumerate().map(|(line, (place, cells, _))| {
        let is_first = |at: usize| line == 0 || rows[line - 1].0[at] != place[at];
        let place = places.iter().map(|at| if is_first(*at) { &*place[*at] } else { "" });
        place.chain(cells.iter().map(String::as_str)).map(text::one_line).collect()
    });
    let numbers = Vec::from_iter(numbers.iter().map(|at| places.len() + at));
    let aligned = output::aligned(&Vec::from_iter(header), &numbers, &Vec::from_iter(cells));
    let width = aligned.lines().map(|line| line.chars().count()).max().unwrap_or(0);
    let pictures =
        std::iter::once(String::new()).chain(rows.into_iter().map(|(.., picture)| picture));
    let line =
        |(cells, picture): (&str, String)| format!("{cells:width$}  {picture}").trim_end().into();
    aligned.split('\n').zip(pictures).map(line).collect()
}

/// A line in place of the ring, if partitions lack copies. They are sorted by their copies in
/// reach, and each digit is the fewest copies in its part.
fn strip(membership: &Membership, live: &Live, colours: bool) -> Option<String> {
    let mut all = Vec::from_iter(membership.partitions().ids().map(|it| live.copies(it)));
    all.sort_unstable();
    let planned = membership.ring().homes(PartitionId(0)).len();
    let cell = |part: &[Option<usize>]| match part[0] {
        Some(copies) => paint(&copies.min(9).to_string(), colour_of(copies, planned), colours),
        None => "?".into(),
    };
    let cells = String::from_iter(all.chunks(all.len().div_ceil(STRIP_MAX)).map(cell));
    let is_needed = all.iter().flatten().any(|copies| *copies < planned);
    is_needed.then(|| format!("copies, from fewest to most: {cells}"))
}

/// The first of some sorted numbers: `0-3, 7, ...`.
fn ranges(numbers: &[u32]) -> String {
    const CHARS_MAX: usize = 32;
    let mut shown = String::new();
    for run in numbers.chunk_by(|one, next| one + 1 == *next) {
        shown += if shown.is_empty() { "" } else { ", " };
        match run {
            _ if shown.len() > CHARS_MAX => return shown + "...",
            [first, .., last] => shown += &format!("{first}-{last}"),
            _ => shown += &run[0].to_string(),
        }
    }
    shown
}

fn marks(at: usize, count: usize, colours: bool) -> String {
    paint(&MARKS[at].0.to_string().repeat(count), MARKS[at].2, colours && count > 0)
}

pub(super) fn paint(text: &str, colour: u8, colours: bool) -> String {
    if colours { format!("\x1b[{colour}m{text}\x1b[0m") } else { text.into() }
}

#[cfg(test)]
mod tests {
    use dynkv_admin::condition::Condition;
    use dynkv_client::ring::{Change, Entry, Founding, FoundingId, History, Member};

    use super::super::drawing::COLUMNS;
    use super::*;
    use crate::nodes::tests::id;

    fn member(number: usize) -> Member {
        Member::new(id(&format!("db{number}"))).with_zone(format!("eu-west-{}", number % 3))
    }

    /// A cluster of which the first `dead` hosts are down.
    fn founded(hosts: usize, dead: usize) -> (History, Live) {
        let founding = Founding {
            id: FoundingId::new(7),
            cluster: "c".into(),
            partitions: Default::default(),
            replicas: 3,
            members: (1..=hosts).map(member).collect(),
        };
        let mut history = History::new();
        history.insert(Entry::new(1, id("db1"), Change::Create(founding)).unwrap()).unwrap();
        let ring = Membership::fold(&history).ring().clone();
        let condition = |number| if number <= dead { Condition::Down } else { Condition::Up };
        let mut live = Live::default();
        live.holders = ring.partitions().ids().map(|it| Some(ring.homes(it).into())).collect();
        live.conditions = (1..=hosts).map(|it| (member(it).id, condition(it))).collect();
        live.states = (1..=hosts).map(|it| (member(it).id, condition(it).state())).collect();
        live.disk_bytes = (dead + 1..=hosts).map(|it| (member(it).id, 123 << 30)).collect();
        (history, live)
    }

    /// The ring of an overview without colours, and without the text in its hole.
    fn ring_of(shown: &str) -> String {
        let lines = shown.lines().take(LINES).map(|line| &line[..line.len().min(COLUMNS)]);
        Vec::from_iter(lines).join("\n").replace("partitions", "").replace(" 256 ", "")
    }

    /// The last of these hosts has just joined, and db1 is down.
    fn shown(hosts: usize, width: usize, colours: bool) -> String {
        let (mut history, mut live) = founded(hosts - 1, 1);
        history.insert(Entry::new(2, id("db1"), Change::Join(member(hosts))).unwrap()).unwrap();
        live.states.insert(member(hosts).id, State::Up);
        live.disk_bytes.insert(member(hosts).id, 123 << 30);
        live.conditions.insert(member(hosts).id, Condition::Joining);
        live.moving = (0..16).collect();
        draw(&Membership::fold(&history), &live, false, width, colours)
    }

    #[test]
    fn strip_shows_the_share_of_partitions_that_lack_a_copy() {
        let shown = shown(13, 80, false);
        let strip = shown.rsplit(' ').next().unwrap();
        // One of twelve hosts is down, so a quarter of the partitions lacks a copy.
        assert_eq!(strip, "2".repeat(16) + &"3".repeat(48));
    }

    #[test]
    fn trouble_shows_at_each_size() {
        for (hosts, width, has_ring) in
            [(3, 100, true), (12, 100, true), (12, 80, false), (20, 100, false), (100, 100, false)]
        {
            let plain = shown(hosts, width, false);
            println!("{plain}\n");
            let table = plain.split("\n\n").next().unwrap();
            assert!(plain.lines().count() < 30 && plain.lines().all(|it| it.len() <= 100));
            assert!(table.lines().all(|it| it.len() <= width));
            assert_eq!(plain.contains("\nring: "), has_ring);
            let rows = || table.lines().filter(|it| it.contains("iB") || it.contains(" down "));
            let count =
                |mark| rows().filter(|it| it.rsplit(' ').next().unwrap().contains(mark)).count();
            assert_eq!((count('x'), count('+')), (1, 1));
            for words in ["down: db1\n", "of 3 copies in reach: ", "on the move (joining: db"] {
                assert!(plain.contains(words), "{words}");
            }
            let without = |text: String, code| text.replace(&format!("\x1b[{code}m"), "");
            assert_eq!((0..100).fold(shown(hosts, width, true), without), plain);
        }
    }

    #[test]
    fn bars_and_ring_are_scaled_to_all_partitions() {
        let shown = shown(13, 100, false);
        let bar =
            shown.lines().find(|it| it.contains(" db1 ")).unwrap().rsplit(' ').next().unwrap();
        // db1 has a quarter of the partitions, which now lack a copy.
        assert_eq!(bar.matches('x').count(), bar.len() / 4, "{shown}");
        assert!(ring_of(&shown).contains('+'), "{shown}");
    }

    #[test]
    fn healthy_ring_has_a_named_arc_for_each_host() {
        for hosts in [1, 3, 4, 5, 12] {
            let (history, live) = founded(hosts, 0);
            let shown = draw(&Membership::fold(&history), &live, false, 100, false);
            println!("{shown}\n");
            let ring = ring_of(&shown);
            let names = Vec::from_iter(ring.split(|it: char| !it.is_alphanumeric()));
            assert!((1..=hosts).all(|it| names.contains(&member(it).id.as_str())), "{shown}");
        }
    }

    #[test]
    fn ring_shows_the_share_of_each_number_of_copies() {
        for (hosts, dead) in [(3, 1), (3, 2), (5, 1), (5, 3), (12, 1), (12, 3)] {
            let (history, live) = founded(hosts, dead);
            let membership = Membership::fold(&history);
            let shown = draw(&membership, &live, false, 100, false);
            println!("{shown}\n");
            let without_name = |ring: String, number| ring.replace(&format!("db{number}"), "");
            let ring = (1..=hosts).rev().fold(ring_of(&shown), without_name);
            let cells = super::super::drawing::cells(256).as_flattened().iter().flatten().count();
            let lacking = live.lacking(membership.ring());
            for copies in 0..3 {
                let drawn = ring.matches(&copies.to_string()).count() * 256 / cells;
                let partitions = lacking.get(&copies).map_or(0, Vec::len);
                assert!(drawn.abs_diff(partitions) <= 1, "{copies} copies:\n{shown}");
            }
            let coloured = draw(&membership, &live, false, 100, true);
            let is_red = coloured.contains("\x1b[41m") || coloured.contains("\x1b[31m");
            assert_eq!(is_red, lacking.contains_key(&0), "{coloured}");
        }
    }
}
