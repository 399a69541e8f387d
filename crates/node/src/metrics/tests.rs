//! Pins the values of labels. A running cluster shows most of them only after rare events.

use std::time::Duration;

use super::{Abandoned, AbandonedLabel, Metrics, Operation, RequestOutcome, Work, WorkLabel};

#[track_caller]
fn check(metrics: &Metrics, sample: &str) {
    let text = metrics.text(&Default::default());
    assert!(text.contains(&format!("\ndynkv_{sample}\n")), "no {sample} in {text}");
    assert!(text.ends_with("\n# EOF\n"));
}

#[test]
fn requests_keep_their_labels() {
    let metrics = Metrics::default();
    for (operation, outcome, labels) in [
        (Operation::Get, RequestOutcome::Done, r#"operation="Get",outcome="Done""#),
        (Operation::Put, RequestOutcome::NotDone, r#"operation="Put",outcome="NotDone""#),
        (Operation::Delete, RequestOutcome::Unknown, r#"operation="Delete",outcome="Unknown""#),
        (Operation::List, RequestOutcome::Forwarded, r#"operation="List",outcome="Forwarded""#),
    ] {
        metrics.request_ended(operation, outcome, Duration::ZERO);
        check(&metrics, &format!("requests_total{{{labels}}} 1"));
    }
}

#[test]
fn abandoned_rounds_keep_their_labels() {
    let metrics = Metrics::default();
    for (reason, label) in [
        (Abandoned::Unreachable, "Unreachable"),
        (Abandoned::Refused, "Refused"),
        (Abandoned::Differs, "Differs"),
    ] {
        metrics.gc_abandoned.get_or_create(&AbandonedLabel { reason }).inc();
        check(&metrics, &format!("gc_abandoned_total{{reason=\"{label}\"}} 1"));
    }
}

#[test]
fn background_work_keeps_its_labels() {
    let metrics = Metrics::default();
    for (work, label) in [
        (Work::ReadRepair, "ReadRepair"),
        (Work::HintPlacement, "HintPlacement"),
        (Work::HintDelivery, "HintDelivery"),
        (Work::AntiEntropy, "AntiEntropy"),
        (Work::Joining, "Joining"),
        (Work::TreeUpkeep, "TreeUpkeep"),
        (Work::GarbageCollection, "GarbageCollection"),
        (Work::AnswerRepair, "AnswerRepair"),
        (Work::AnswerJoining, "AnswerJoining"),
        (Work::Snapshot, "Snapshot"),
    ] {
        metrics.background_started.get_or_create(&WorkLabel { work }).inc_by(2);
        metrics.background_dropped.get_or_create(&WorkLabel { work }).inc();
        check(&metrics, &format!("background_started_total{{work=\"{label}\"}} 2"));
        check(&metrics, &format!("background_dropped_total{{work=\"{label}\"}} 1"));
    }
}
