//! Expiry, maps and conditions.

use dynkv_sim::{
    cart::Cart,
    data,
    plan::Plan,
    plans::data::{
        disk_changes_after_a_cutoff, first_attempt_arrives_last, leader_leaves_before_the_retry,
        one_clock_jumps_by_a_year, removed_changes_are_repeated, two_nodes_lead,
        winner_is_forgotten_before_its_retry, writers_race_through_all_nodes,
        wrong_clock_is_its_own_seed, wrong_clock_restarts_alone, wrong_machine_restarts_alone,
    },
};

use crate::{assert_none, assert_some, check_seeds, first_seeds};

#[test]
fn clock_that_is_a_year_off_destroys_nothing() {
    let coverage = check_seeds(2, one_clock_jumps_by_a_year);
    assert_eq!(coverage["expiring puts done"], 2 * 24);
    assert_none(&coverage, "conditional puts done");
    assert_some(&coverage, "nodes: tombstones_dropped");
}

#[test]
fn node_that_has_heard_no_clock_refuses_lifetimes() {
    assert_some(&check_seeds(1, wrong_clock_restarts_alone), "expiring puts refused");
}

#[test]
fn node_that_is_its_own_seed_has_one_vote() {
    assert_eq!(check_seeds(2, wrong_clock_is_its_own_seed)["expiring puts done"], 2 * 3);
}

#[test]
fn nodes_of_one_machine_do_not_confirm_its_clock() {
    let coverage = check_seeds(1, wrong_machine_restarts_alone);
    assert_some(&coverage, "expiring puts refused");
    assert_none(&coverage, "expiring puts done");
}

#[test]
fn cluster_recovers_after_all_clocks_were_ahead() {
    data::clocks_return_from_the_future(1).unwrap();
}

#[test]
fn change_touches_only_its_fields() {
    first_seeds(3).try_for_each(data::change_touches_only_its_fields).unwrap();
}

#[test]
fn delete_wins_for_ever() {
    first_seeds(2).try_for_each(data::delete_wins_for_ever).unwrap();
}

#[test]
fn one_racing_writer_wins_and_no_update_is_lost() {
    let coverage = check_seeds(2, writers_race_through_all_nodes);
    assert_eq!(coverage["updates done"], 2 * 60);
    assert_some(&coverage, "conditional puts done");
    assert_some(&coverage, "conditional puts refused");
}

#[test]
fn second_leader_sees_what_the_first_has_acknowledged() {
    let coverage = check_seeds(1, two_nodes_lead);
    assert_eq!((coverage["conditional puts done"], coverage["conditional puts refused"]), (12, 12));
}

#[test]
fn retry_that_cannot_tell_stays_unknown() {
    assert_some(&check_seeds(1, winner_is_forgotten_before_its_retry), "conditional puts unknown");
}

#[test]
fn first_attempt_is_refused_after_its_retry() {
    assert_eq!(check_seeds(3, first_attempt_arrives_last)["conditional puts refused"], 3);
}

#[test]
fn one_claim_wins_although_its_leader_leaves() {
    assert_eq!(check_seeds(1, |_| leader_leaves_before_the_retry(1))["conditional puts done"], 6);
}

#[test]
fn repeated_change_counts_once_also_after_its_removal() {
    let coverage = check_seeds(2, removed_changes_are_repeated);
    assert_eq!(coverage["nodes: map_changes"], 2 * 3);
    assert_some(&coverage, "nodes: puts_repeated");
}

#[test]
fn new_and_old_disks_bring_nothing_back() {
    let coverage = check_seeds(4, disk_changes_after_a_cutoff);
    assert_some(&coverage, "nodes: disks_set_aside");
    assert_some(&coverage, "nodes: disks_admitted");
}

#[test]
fn random_requests_keep_every_promise() {
    let coverage = check_seeds(6, |seed| {
        // The first plan has no faults but a wrong clock, so that one racing writer must win.
        let plan = if seed == 0 { Plan::draw_with(seed, &[]) } else { Plan::draw(seed) };
        let mut plan = plan.grace(200);
        data::draw(&mut plan);
        plan
    });
    let of_maps = ["changes of maps", "changes without an id", "changes of windows", "touches"];
    for what in of_maps.into_iter().chain(["conditional puts", "expiring puts", "updates"]) {
        assert_some(&coverage, &format!("{what} done"));
    }
}

#[test]
fn cart_forgets_its_old_changes() {
    let life = Cart { changes: 500, rate: 2, seed: 1, down: false, restarts: 0 }.run();
    assert!(life.is_good() && life.rounds.1 > 0, "{life}");
}

#[test]
fn logout_outlasts_its_edits() {
    data::logout_outlasts_its_edits(1).unwrap();
}

#[test]
fn change_keeps_a_lifetime_that_its_node_has_missed() {
    data::change_keeps_a_lifetime_that_its_node_has_missed(1).unwrap();
}
