//! Credentials that end soon, and seeds that lead nowhere.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use dynkv_client::Client;
use dynkv_client::net::PeerName;
use dynkv_client::proto::{ExpiringCredential, Revocations};
use futures_util::future::join_all;

use super::Problem;
use super::Severity::{Advice, Warning};
use crate::nodes::{NodeAnswer, glance_time, members};
use crate::survey::Survey;
use crate::text::{self, quoted};

/// Nodes warn so long before their certificates expire, and so does this client.
const OWN_EXPIRY_S: u64 = 30 * 24 * 60 * 60;

/// The certificate of the client that asks, and the credentials that others use.
pub(super) fn of_credentials(client: &Client, survey: &Survey, now_s: u64) -> Vec<Problem> {
    let own = client.credential();
    let own_s = own.not_after().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let problem = |severity, code, what: &str, expiry_s: u64, help| {
        let text = match expiry_s.checked_sub(now_s) {
            Some(left_s @ 86_400..) => {
                format!("expires in {}", text::count(left_s / 86_400, "day"))
            }
            Some(_) => format!("expires at {}", text::utc(expiry_s * 1000)),
            None => "has expired".into(),
        };
        Problem {
            can_wait: true,
            ..Problem::of(severity, code, None, format!("{what} {text}"), help)
        }
    };
    let mut problems = Vec::new();
    // The gateway of a node has that node's certificate, of which the node warns itself.
    if let Some((_, help)) = renewal(own.name(), false).filter(|_| own_s < now_s + OWN_EXPIRY_S) {
        problems.push(problem(
            Warning,
            "certificate",
            "the certificate of this client",
            own_s,
            help,
        ));
    }
    let used = survey.expiring.iter().filter_map(NodeAnswer::answered).flat_map(|(_, it)| it);
    let mut revocations = Revocations::default();
    revocations.learn(survey.view.history());
    let mut earliest = BTreeMap::new();
    for it in BTreeSet::from_iter(used.filter(|it| !is_revoked(it, &revocations))) {
        if it.is_token || it.expiry_s != own_s || it.name != own.name().to_string() {
            earliest.entry((&it.name, it.is_token)).or_insert(it);
        }
    }
    problems.extend(BTreeSet::from_iter(earliest.into_values()).into_iter().filter_map(|it| {
        let ExpiringCredential { name, is_token, issued_s, expiry_s, .. } = it;
        let (what, help) = renewal(&name.parse().ok()?, *is_token)?;
        if now_s > *expiry_s {
            // Nodes do not note refused attempts, so its holder may well be gone.
            let what = format!("{what} was used in the last hour, and");
            let help = format!("if its holder still needs access, {help}");
            return Some(problem(Advice, "credential", &what, *expiry_s, help));
        }
        // A credential with a short life is always near its end, and may be renewed by a program.
        let severity = if now_s > issued_s.midpoint(*expiry_s) { Warning } else { Advice };
        Some(problem(severity, "credential", &format!("{what} is in use, and"), *expiry_s, help))
    }));
    problems
}

/// Whether the credential was revoked by the name of its holder. Nodes report no serial numbers.
fn is_revoked(credential: &ExpiringCredential, revocations: &Revocations) -> bool {
    let Ok(PeerName::Client { name, .. }) = credential.name.parse() else { return false };
    revocations.client_until_s(&name).is_some_and(|until_s| credential.issued_s <= until_s)
}

/// Names the credential of a client, and says how to renew it with the same rights.
fn renewal(holder: &PeerName, is_token: bool) -> Option<(String, String)> {
    let PeerName::Client { name, role, buckets, .. } = holder else { return None };
    let buckets = String::from_iter(buckets.iter().map(|it| format!(" --bucket={}", quoted(it))));
    Some(match is_token {
        true => (
            format!("the token of {name}"),
            format!(
                "give the application a new one: `dyn cert token {name} --role {role}{buckets} --ca CA`"
            ),
        ),
        false => (
            format!("the certificate of {name}"),
            format!(
                "renew its cluster file, which keeps its rights: `dyn cert client {name} --ca CA --out FILE --force`"
            ),
        ),
    })
}

/// The seeds of this client that are no address of a member, and at which no node answers.
pub(crate) async fn silent_seeds(client: &Client) -> Vec<String> {
    let (members, mut seeds) = (members(&client.view()), client.seeds());
    seeds.retain(|seed| members.iter().all(|member| member.address != *seed));
    let asked =
        seeds.iter().map(|it| client.status_at(it).timeout(glance_time(client)).into_future());
    let answers = join_all(Vec::from_iter(asked)).await;
    seeds.into_iter().zip(answers).filter(|(_, it)| it.is_err()).map(|(seed, _)| seed).collect()
}

/// While a member is down, a silent seed may be another name for it.
pub(super) fn of_seeds(
    client: &Client,
    Survey { silent_seeds, status, .. }: &Survey,
) -> Option<Problem> {
    let credential = client.credential();
    let PeerName::Client { name, .. } = &**credential.name() else { return None };
    let left = client.seeds().len().saturating_sub(silent_seeds.len());
    let text = format!(
        "this cluster file has outdated seeds ({}), so new clients depend on {}",
        text::join(silent_seeds),
        text::count(left as u64, "seed")
    );
    let hosts = crate::hosts::all(client.view().membership());
    let firsts = status.iter().filter(|row| hosts.iter().any(|it| it.nodes[0] == row.info.id));
    let seeds = firsts.take(5).map(|row| format!(" --seed {}", quoted(&row.info.address)));
    let help = format!(
        "correct `seeds` in all cluster files, also in those of applications, or run `dyn cert client {name} --ca CA --out FILE --force{}`",
        String::from_iter(seeds)
    );
    let problem = Problem::of(if left > 1 { Advice } else { Warning }, "seeds", None, text, help);
    (!silent_seeds.is_empty() && status.iter().all(|row| row.answer.is_ok()))
        .then_some(Problem { can_wait: true, ..problem })
}
