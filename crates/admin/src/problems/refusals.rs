//! Commands that the Redis ports refuse. Many libraries hide such errors from their application.

use dynkv_client::proto::RefusedCommand;

use super::Problem;
use super::Severity::{Advice, Warning};
use crate::text;

/// Fewer refusals may be those of a person who tries a command.
const REPEATED: u64 = 10;

/// One problem for each bucket, command and first word, the most frequent first.
pub(super) fn of_refusals(mut reports: Vec<&RefusedCommand>) -> Vec<Problem> {
    // Several nodes may have reports of one gateway, of which only the latest counts.
    reports.sort_by_key(|&it| (kind(it), it.gateway, u64::MAX - it.latest_ms, u64::MAX - it.count));
    reports.dedup_by(|one, other| one.counts_same(other));
    let mut sums = Vec::new();
    for of_kind in reports.chunk_by(|one, other| kind(one) == kind(other)) {
        let count = of_kind.iter().map(|it| it.count).fold(0, u64::saturating_add);
        sums.extend(of_kind.iter().max_by_key(|it| it.latest_ms).map(|latest| (count, *latest)));
    }
    sums.sort_by_key(|(count, _)| u64::MAX - count);
    sums.into_iter().map(|(count, latest)| problem(count, latest)).collect()
}

fn kind(report: &RefusedCommand) -> [&str; 3] {
    [&report.bucket, &report.command, &report.code]
}

fn problem(count: u64, latest: &RefusedCommand) -> Problem {
    let RefusedCommand { bucket, command, code, reason, .. } = latest;
    let text = format!(
        "the Redis port has refused {command} in bucket '{bucket}' {}, last at {}: {code} {reason}",
        text::count(count, "time"),
        text::utc(latest.latest_ms),
    );
    let remedy = match code.as_str() {
        _ if reason.contains("`dyn cluster enable") => "enable the feature, if it is still off",
        "UNSUPPORTED" => "change the application or its library (docs/redis.md lists what works)",
        "LIMIT" => "let the application stay within that limit, or raise it with `dyn bucket set`",
        "OOM" => "delete keys, or raise the quota with `dyn bucket set`",
        "NOPERM" => "give the application a token with that right, from `dyn cert token`",
        _ => "repeat the command",
    };
    let help = format!("{remedy}; libraries may hide this error, so it is listed for an hour");
    let severity = if count >= REPEATED { Warning } else { Advice };
    let text = text.replace(char::is_control, " ");
    Problem { can_wait: true, ..Problem::of(severity, "redis_refusals", None, text, help) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(gateway: u64, command: &str, count: u64) -> RefusedCommand {
        let mut report = RefusedCommand::default();
        report.gateway = gateway;
        report.bucket = "cache".into();
        report.command = command.into();
        report.code = "LIMIT".into();
        report.reason = format!("too\nlarge {count}");
        report.count = count;
        report.latest_ms = 1000 * count;
        report
    }

    #[test]
    fn latest_reports_of_gateways_add_up() {
        let reports =
            [report(1, "SET", 3), report(1, "HSET", 1), report(2, "SET", 4), report(1, "SET", 7)];
        let problems = of_refusals(reports.iter().collect());
        let [set, hset] = &problems[..] else { panic!("{problems:?}") };
        assert_eq!([set.severity, hset.severity], [Warning, Advice]);
        assert!(set.text.contains("SET in bucket 'cache' 11 times"), "{set}");
        assert!(set.text.ends_with("LIMIT too large 7"), "{set}");
    }

    #[test]
    fn missing_feature_is_not_the_fault_of_the_application() {
        let mut report = report(1, "EVAL", 1);
        report.code = "UNSUPPORTED".into();
        report.reason = "scripts need a feature: run `dyn cluster enable safety`".into();
        assert!(problem(1, &report).help.starts_with("enable the feature"));
    }
}
