//! Plans with badly timed garbage collection. The grace period is zero, so rounds begin soon.

use std::time::Duration;

use crate::{
    buckets::Bucket,
    history::Key,
    network::{Latency, Weather},
    plan::{Fault, MemberChange, Place, Plan},
    plans::{cut, each_after},
    workload::{Action, Step},
};

fn keys(count: usize) -> Vec<Key> {
    (0..count).map(|number| Key::shared(Bucket::Plain, &format!("k{number}"))).collect()
}

/// Each key is written on one node, on another, and on the first again. The second put leaves
/// garbage, and slow disks delay its removal. The third put replaces the second value, but does not
/// reach the last node. The members have agreed to remove garbage from the second state only. If it
/// were removed from the third state, the context would no longer cover the second value, which
/// would return from the last node.
pub fn keys_change_during_rounds(seed: u64) -> Plan {
    let [one, other, last] = [0, 1, 2].map(|offset| Place::Node((seed as usize + offset) % 3));
    let keys = keys(40);
    let mut plan = Plan::quiet(2 * seed, 3, 9_000)
        .grace(0)
        .session(each_after(100, 50, &keys, Action::BlindPut))
        .session(each_after(3_000, 50, &keys, Action::ReadModifyWrite))
        .session(each_after(3_700, 50, &keys, Action::ReadModifyWrite));
    for node in 0..3 {
        plan = plan.fault(2_500, 6_000, Fault::SlowDisk(node, 400));
    }
    let clients = [
        (Place::Session(0), [other, last]),
        (Place::Session(1), [one, last]),
        (Place::Session(2), [other, last]),
    ];
    let links = clients.map(|(client, others)| others.map(|node| (client, node))).concat();
    cut(cut(plan, 0, 9_000, &links), 2_800, 6_200, &[(one, last)])
}

/// Keys are written and deleted all the time. A node with a slow disk loses power several times. A
/// round must not be decided before the agreement of this node is on its disk.
pub fn power_fails_during_rounds(seed: u64) -> Plan {
    let node = seed as usize % 3;
    let keys = keys(24);
    let plan = Plan::quiet(2 * seed, 3, 12_000).grace(0);
    let plan = keys.chunks(12).fold(plan, |plan, keys| {
        let steps = keys.iter().cycle().take(240).enumerate();
        let action = |turn| if turn / 12 % 2 == 0 { Action::BlindPut } else { Action::DeleteOnly };
        plan.session(steps.map(|(turn, key)| Step::new(40, action(turn), key)).collect())
    });
    [3_000, 6_000, 9_000]
        .into_iter()
        .fold(plan.fault(500, 11_000, Fault::SlowDisk(node, 600)), |plan, at_ms| {
            plan.fault(at_ms + 50 * (seed % 10), 300, Fault::PowerLoss(node))
        })
}

/// A node joins while datagrams are lost, which slows the pieces of its copy far more than the
/// messages of a round. Meanwhile each key is deleted once, so that a value that returns stays.
pub fn rounds_overtake_a_copy(seed: u64) -> Plan {
    let keys = keys(48);
    let puts = each_after(10, 10, &keys, Action::BlindPut);
    let deletes = each_after(1_500, 150, &keys, Action::DeleteOnly);
    let latency =
        Latency::Uniform { min: Duration::from_micros(100), max: Duration::from_millis(1) };
    let weather = Weather { latency, lost_percent: 5, duplicated_percent: 0 };
    Plan::quiet(2 * seed, 3, 14_000)
        .grace(0)
        .spares(1)
        .ballast(400)
        .session([puts, deletes].concat())
        .fault(900, 12_000, Fault::SlowNode(3, 30))
        .fault(900, 12_000, Fault::Storm(weather))
        .fault(1_000, 0, Fault::Change(MemberChange::Join(3)))
}
