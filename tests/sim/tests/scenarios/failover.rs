//! How long clients wait for an answer while nodes fail.

use dynkv_sim::{
    buckets::Bucket,
    history::Key,
    plan::{Fault, Place, Plan},
    workload::{Action, Step},
};

use crate::{assert_none, check_some};

/// The longest wait while one node fails, and while several do, in milliseconds.
const ONE_FAILS: u64 = 300;
const SEVERAL_FAIL: u64 = 1_000;

/// The same while datagrams are lost in one direction only: the goal is that for one node.
const ONE_WAY: u64 = 500;

const SEEDS: usize = 4;
const SESSIONS: usize = 3;

/// Clients that send one request after the other, for keys of many partitions.
fn busy(seed: u64, nodes: usize) -> Plan {
    (0..SESSIONS).fold(Plan::quiet(seed, nodes, 9_000), |plan, session| {
        let steps = (0..800).map(|step| {
            let key = Key::shared(Bucket::Plain, &format!("k{}", (step + session) % 8));
            Step::new(10, Action::ReadModifyWrite, &key)
        });
        plan.session(steps.collect())
    })
}

/// Checks that all requests succeed, and that no answer takes longer than `limit_ms`.
fn check_waits(limit_ms: u64, nodes: usize, faults: impl Fn(Plan, usize) -> Plan) {
    check_some(
        SEEDS,
        |seed| faults(busy(seed, nodes), seed as usize % nodes),
        |report| {
            for failure in ["gets failed", "puts refused", "puts unknown"] {
                assert_none(&report.coverage, failure);
            }
            let waited = report.coverage["longest wait in ms"];
            assert!(waited <= limit_ms, "a client waited {waited} ms: {}", report.plan);
        },
    );
}

#[test]
fn killed_node_delays_no_client() {
    check_waits(ONE_FAILS, 3, |plan, node| plan.fault(1_500, 5_000, Fault::Kill(node)));
}

#[test]
fn restarted_node_delays_no_client() {
    check_waits(ONE_FAILS, 3, |plan, node| plan.fault(1_500, 200, Fault::Kill(node)));
}

#[test]
fn paused_node_delays_no_client() {
    check_waits(ONE_FAILS, 3, |plan, node| plan.fault(1_500, 5_000, Fault::Pause(node)));
}

/// The first pause must not pass for the node's usual round trip.
#[test]
fn node_that_is_paused_again_delays_no_client() {
    for (paused_ms, between_ms) in [(1_000, 100), (2_500, 300)] {
        check_waits(ONE_FAILS, 3, |plan, node| {
            (0..3).fold(plan, |plan, nth| {
                plan.fault(500 + nth * (paused_ms + between_ms), paused_ms, Fault::Pause(node))
            })
        });
    }
}

#[test]
fn node_cut_off_delays_no_client() {
    check_waits(ONE_FAILS, 3, |plan, node| {
        plan.fault(1_500, 5_000, Fault::Island(vec![node], Vec::new()))
    });
    // Clients still reach the node, but it cannot coordinate any request.
    check_waits(ONE_FAILS, 3, |plan, node| plan.fault(1_500, 5_000, Fault::Split(vec![node])));
}

#[test]
fn one_way_cut_delays_no_client() {
    let others = |node| {
        let nodes = (0..3).filter(move |other| *other != node).map(Place::Node);
        nodes.chain((0..SESSIONS).map(Place::Session))
    };
    check_waits(ONE_WAY, 3, |plan, node| {
        others(node).fold(plan, |plan, other| {
            plan.fault(1_500, 5_000, Fault::Cut(Place::Node(node), other))
        })
    });
    check_waits(ONE_WAY, 3, |plan, node| {
        others(node).fold(plan, |plan, other| {
            plan.fault(1_500, 5_000, Fault::Cut(other, Place::Node(node)))
        })
    });
}

#[test]
fn two_killed_nodes_delay_clients_briefly() {
    check_waits(SEVERAL_FAIL, 5, |plan, node| {
        plan.fault(1_500, 5_000, Fault::Kill(node)).fault(1_500, 5_000, Fault::Kill((node + 1) % 5))
    });
}
