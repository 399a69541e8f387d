//! The promises that need a simulated cluster, each once. `scenarios` has the other cases.

use dynkv_proto::Quorum;
use dynkv_sim::{
    buckets::Bucket,
    founding,
    history::Key,
    operators,
    plan::{Fault, MemberChange, Plan},
    run::run_plan,
    sick::{self, Cell, Layout, Operation, Row},
    verdicts::{self, Case},
    workload::{Action, Step},
};

/// The checker judges durability, deletes, strict reads, outcomes and convergence.
#[test]
fn answers_are_right_through_faults_and_a_join() {
    let keys = [Bucket::Strict, Bucket::Plain].map(|bucket| Key::shared(bucket, "k0"));
    let gone = Key::shared(Bucket::Plain, "gone");
    let plan = Plan::quiet(1, 3, 12_000)
        .spares(1)
        .grace(0)
        .session(vec![
            Step::new(200, Action::BlindPut, &gone),
            Step::new(1_500, Action::DeleteOnly, &gone),
        ])
        .random_sessions(2, &keys)
        .fault(1_000, 2_000, Fault::PowerLoss(0))
        .fault(5_000, 0, Fault::Change(MemberChange::Join(3)))
        .fault(5_200, 4_000, Fault::Split(vec![1, 3]));
    let report = run_plan(&plan);
    assert_eq!(report.failure(), "");
    for what in [
        "power losses",
        "splits",
        "puts done",
        "nodes: tombstones_dropped",
        "nodes: hints_delivered",
    ] {
        assert!(report.coverage.get(what) > Some(&0), "no {what} in {:?}", report.coverage);
    }
    assert_eq!(report.coverage["members at the end"], 4);
}

#[test]
fn cluster_is_founded_once() {
    for (name, scenario) in founding::SCENARIOS {
        assert_eq!(scenario(0), Ok(()), "{name}");
    }
}

/// A cell is right only if no request has waited for more than 300 ms.
#[test]
fn paused_member_delays_no_request() {
    let row = Row::new(sick::Fault::Paused, Layout::Home, 1);
    let cells = row.run(&[Operation::Get, Operation::Put]);
    assert!(matches!(cells[..], [Cell::Right { .. }, Cell::Right { .. }]), "{cells:?}");
}

#[test]
fn only_an_operator_gives_up_data() {
    let named = operators::SCENARIOS.iter().find(|(name, _)| *name == "a loss is accepted");
    assert_eq!(named.unwrap().1(0), Ok(()));
}

#[test]
fn verdicts_are_true_in_the_middle_of_a_move() {
    let findings = Case::new(0, verdicts::Layout::Rising, Quorum::None, &[0]).run();
    assert_eq!(findings.wrong, [""; 0]);
    assert!(findings.answers.contains(&"plan no".into()), "{findings:?}");
}
