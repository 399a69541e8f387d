//! `dyn ring locate --versions`: what each node stores of one key.

use dynkv_admin::locate::{Completeness, Replica, State, Stored, Version};
use dynkv_client::proto::FOREVER_MS;
use dynkv_client::ring::NodeId;

use crate::error::CliError;
use crate::nodes::{NodeAnswer, reason, unanswered_names};
use crate::{output, text};

/// The digits of a digest that tables show, enough to tell digests apart.
const DIGEST_DIGITS: usize = 12;

/// The states of one key on all nodes.
pub(super) struct Versions {
    home_replicas: Vec<NodeId>,
    rows: Vec<NodeAnswer<Stored>>,
}

impl Versions {
    pub(super) fn new(replicas: &[Replica]) -> Versions {
        Versions {
            home_replicas: replicas.iter().filter(|it| it.home).map(|it| it.stored.node).collect(),
            rows: replicas.iter().map(|it| it.stored.clone()).collect(),
        }
    }

    fn answered(&self) -> impl Iterator<Item = (NodeId, &Stored)> {
        self.rows.iter().filter_map(NodeAnswer::answered)
    }

    fn states(&self) -> impl Iterator<Item = &State> {
        self.answered().flat_map(|(_, reply)| &reply.states)
    }

    /// A row for each state and each damaged record, and for each home replica without a state and
    /// each node without an answer.
    pub(super) fn as_table(&self) -> String {
        let mut lines = Vec::new();
        for NodeAnswer { node, answer } in &self.rows {
            let role = if self.home_replicas.contains(node) { "home" } else { "fallback" };
            let plain = |role: &str, state: &str, note: String| {
                let dash = || "-".to_owned();
                [node.to_string(), role.into(), state.into(), dash(), dash(), note]
            };
            let reply = match answer {
                Ok(reply) => reply,
                Err(error) => {
                    lines.push(plain(role, "no answer", reason(error)));
                    continue;
                }
            };
            let own = reply.states.iter().any(|state| state.hint_for.is_none());
            if role == "home" && !own && reply.damaged.is_empty() {
                lines.push(plain(role, "nothing", String::new()));
            }
            for state in &reply.states {
                let role = match state.hint_for {
                    Some(target) => format!("hint for {target}"),
                    None if role == "home" => role.into(),
                    None => "former home".into(),
                };
                lines.push([
                    node.to_string(),
                    role,
                    state.state.text().into(),
                    state.digest[..DIGEST_DIGITS].into(),
                    text::bytes(state.bytes),
                    versions_text(&state.versions),
                ]);
            }
            lines.extend(reply.damaged.iter().map(|what| plain(role, "damaged", what.clone())));
        }
        output::table(["node", "role", "state", "digest", "bytes", "versions"], &[4], lines)
    }

    /// One line about the differences between the nodes.
    pub(super) fn summary(&self) -> String {
        let mut parts = Vec::new();
        let homes: Vec<(NodeId, &Stored)> =
            self.answered().filter(|(node, _)| self.home_replicas.contains(node)).collect();
        let has_latest = |reply: &Stored| {
            let own = reply.states.iter().find(|state| state.hint_for.is_none());
            own.is_some_and(|state| state.state == Completeness::Latest)
        };
        let behind: Vec<NodeId> =
            homes.iter().filter(|(_, reply)| !has_latest(reply)).map(|(node, _)| *node).collect();
        if self.states().next().is_none() && self.damaged() == 0 {
            parts.push("no node that answered stores anything of this key".to_owned());
        } else if behind.is_empty() {
            let (answering, all) = (homes.len(), self.home_replicas.len());
            parts.push(match answering == all {
                true => format!("all {all} home replicas are equal"),
                false => format!("{answering} of {all} home replicas answered and are equal"),
            });
        } else {
            let verb = if behind.len() == 1 { "is" } else { "are" };
            parts.push(format!(
                "{} {verb} behind: hints, read repair and anti-entropy will update them, `dyn repair start` at once",
                text::join(behind)
            ));
        }
        let hints = self.states().filter(|state| state.hint_for.is_some()).count() as u64;
        if hints > 0 {
            parts.push(format!("{} to deliver", text::count(hints, "hint")));
        }
        if self.damaged() > 0 {
            parts.push("damaged records are repaired from the other home replicas".into());
        }
        let unanswered = unanswered_names(&self.rows);
        if !unanswered.is_empty() {
            parts.push(format!("{unanswered} did not answer"));
        }
        parts.join("; ")
    }

    fn damaged(&self) -> usize {
        self.answered().map(|(_, reply)| reply.damaged.len()).sum()
    }

    /// The error if a node did not answer.
    pub(super) fn problem(&self) -> Option<CliError> {
        let unanswered = unanswered_names(&self.rows);
        (!unanswered.is_empty()).then(|| {
            CliError::Unknown(format!("no answer from {unanswered}: see `dyn status`, then repeat"))
        })
    }
}

fn versions_text(versions: &[Version]) -> String {
    text::join(versions.iter().map(|version| {
        let expires_ms = version.expires_ms.filter(|ms| *ms != FOREVER_MS);
        // The lifetime of a map with one life is an element without a name.
        if version.field.as_deref() == Some("") {
            let end = expires_ms.map_or("for ever".into(), |ms| format!("until {}", text::utc(ms)));
            return format!("{} lifetime {end}", version.dot);
        }
        let size = if version.tombstone { "deleted".into() } else { text::bytes(version.bytes) };
        let field = version.field.as_ref().map(|field| format!(" of {field:?}"));
        let expiry = expires_ms.map(|ms| format!(" until {}", text::utc(ms)));
        format!("{} {size}{}{}", version.dot, field.unwrap_or_default(), expiry.unwrap_or_default())
    }))
}

#[cfg(test)]
mod tests {
    use dynkv_client::proto::{Actor, Digest, InspectKeyReply, StoredState, StoredVersion};
    use dynkv_vclock::Dot;

    use super::*;
    use crate::exit::Exit;
    use crate::nodes::tests::{answer, id, lines, no_answer};

    /// A state whose context covers the first `counter` writes of each actor in `seen`, and which
    /// holds the last version of each actor in `held`.
    fn state(hint_for: Option<&str>, seen: &[(u64, u64)], held: &[u64]) -> StoredState {
        let context = seen.iter().flat_map(|&(actor, counter)| {
            (1..=counter).map(move |counter| Dot { actor: Actor(actor, 0), counter })
        });
        let versions = held.iter().map(|&actor| StoredVersion {
            actor: Actor(actor, 0),
            counter: seen
                .iter()
                .find(|(known, _)| *known == actor)
                .map_or(0, |(_, counter)| *counter),
            time_ms: 5,
            tombstone: actor == 9,
            len: 4,
        });
        StoredState {
            hint_for: hint_for.map(id),
            digest: Digest(
                seen.iter().map(|(actor, counter)| u128::from(actor * 16 + counter)).sum::<u128>()
                    << 100,
            ),
            bytes: 80,
            context: context.collect(),
            versions: versions.collect(),
        }
    }

    fn row(node: &str, states: Vec<StoredState>) -> NodeAnswer<InspectKeyReply> {
        let home = node != "n4";
        answer(
            node,
            InspectKeyReply {
                node: id(node),
                home,
                states,
                damaged: vec![],
                incarnation: 1,
                details: vec![],
            },
        )
    }

    fn versions(rows: Vec<NodeAnswer<InspectKeyReply>>) -> Versions {
        let homes = ["n1", "n2", "n3"].map(id);
        Versions::new(&rows.iter().map(|row| Replica::of(row, &homes, &rows)).collect::<Vec<_>>())
    }

    fn rows(versions: &Versions) -> Vec<String> {
        lines(&versions.as_table()).split_off(1)
    }

    #[test]
    fn states_behind_and_hints_are_shown() {
        let all = versions(vec![
            row("n1", vec![state(None, &[(1, 2)], &[1])]),
            row("n2", vec![state(None, &[(1, 1)], &[1])]),
            row("n3", vec![]),
            row("n4", vec![state(Some("n3"), &[(1, 2)], &[1])]),
        ]);
        let rows = rows(&all);
        assert!(
            rows[0].starts_with("n1 home latest") && rows[0].ends_with("0000000000000001.0:2 4 B"),
            "{rows:?}"
        );
        assert!(rows[1].starts_with("n2 home behind"), "{rows:?}");
        assert!(rows[2].starts_with("n3 home nothing"), "{rows:?}");
        assert!(rows[3].starts_with("n4 hint for n3 latest"), "{rows:?}");
        let summary = all.summary();
        assert!(summary.starts_with("n2, n3 are behind"), "{summary}");
        assert!(summary.ends_with("1 hint to deliver"), "{summary}");
        assert!(all.problem().is_none());
        let json = serde_json::json!(all.rows);
        assert_eq!(
            (&json[1]["states"][0]["state"], &json[3]["states"][0]["hint_for"]),
            (&"behind".into(), &"n3".into())
        );
    }

    #[test]
    fn states_are_concurrent_until_merged() {
        let apart = versions(vec![
            row("n1", vec![state(None, &[(1, 1)], &[1])]),
            row("n2", vec![state(None, &[(2, 1)], &[2])]),
            row("n3", vec![state(None, &[(1, 1)], &[1])]),
        ]);
        assert!(
            rows(&apart).iter().all(|row| row.contains("home concurrent")),
            "{:?}",
            rows(&apart)
        );
        let merged = versions(vec![
            row("n1", vec![state(None, &[(1, 1)], &[1])]),
            row("n2", vec![state(None, &[(1, 1), (2, 1)], &[1, 2])]),
        ]);
        assert!(rows(&merged)[0].contains("behind") && rows(&merged)[1].contains("latest"));
    }

    #[test]
    fn equal_tombstones_and_missing_answers() {
        let same = || vec![state(None, &[(9, 1)], &[9])];
        let all = versions(vec![
            row("n1", same()),
            row("n2", same()),
            row("n3", same()),
            row("n4", vec![]),
        ]);
        assert_eq!(all.summary(), "all 3 home replicas are equal");
        let rows = rows(&all);
        assert_eq!(rows.len(), 3, "{rows:?}");
        assert!(rows[0].ends_with(":1 deleted"), "{rows:?}");
        let part = versions(vec![row("n1", same()), row("n2", same()), no_answer("n3")]);
        assert_eq!(
            part.summary(),
            "2 of 3 home replicas answered and are equal; n3 did not answer"
        );
        assert_eq!(part.problem().map(|error| error.exit()), Some(Exit::Unknown));
        let none = versions(vec![row("n1", vec![]), row("n2", vec![]), row("n3", vec![])]);
        assert_eq!(none.summary(), "no node that answered stores anything of this key");
    }
}
