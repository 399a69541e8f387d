//! `dyn cluster features`

use clap::Args;
use dynkv_admin::features::{NodeFeatures, name, numbers};
use dynkv_client::proto::{Feature, Features, Level};
use dynkv_client::ring::NodeId;
use serde_json::{Value, json};

use crate::connection::Connection;
use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{ANSWER_WITHIN, ask_status, check_founded};
use crate::{output, text};

/// Show which features are enabled, which can be, and which nodes do not know them
///
/// A feature is a change of behaviour that all nodes must know before it may be used. A new cluster
/// has all features that its nodes know. A release adds at most one, and `dyn cluster enable`
/// enables it after the upgrade.
#[derive(Debug, Args)]
pub(crate) struct FeaturesCommand {
    /// Print the features as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Whether a feature is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    On,
    /// All nodes know it, so it can be enabled.
    Ready,
    /// Some nodes do not know it, or may not.
    Off,
}

impl State {
    fn text(self) -> &'static str {
        match self {
            State::On => "on",
            State::Ready => "ready",
            State::Off => "off",
        }
    }
}

/// One line of the table.
#[derive(Debug)]
struct Line {
    number: u16,
    name: String,
    state: State,
    /// Nodes that do not know the feature, with their versions.
    not_known_to: Vec<String>,
    /// Nodes that did not answer, and of which no other node has heard.
    unanswered: Vec<NodeId>,
}

impl Line {
    fn all(on: &Features, nodes: &[NodeFeatures]) -> Vec<Line> {
        let mut numbers = numbers(on, nodes);
        numbers.extend(Level::LATEST.numbers());
        let line = |number| {
            let with =
                |knows: Option<bool>| nodes.iter().filter(move |node| node.knows(number) == knows);
            let not_known_to: Vec<String> = with(Some(false))
                .map(|node| format!("{} (dynkv {})", node.node, node.version))
                .collect();
            let unanswered: Vec<NodeId> = with(None).map(|node| node.node).collect();
            let state = match on.iter().any(|change| change.number == number) {
                true => State::On,
                false if not_known_to.is_empty() && unanswered.is_empty() => State::Ready,
                false => State::Off,
            };
            Line { number, name: name(on, number), state, not_known_to, unanswered }
        };
        numbers.into_iter().map(line).collect()
    }

    fn note(&self) -> String {
        let mut notes = Vec::new();
        match Feature::from_number(self.number) {
            Some(_) if self.state == State::Ready => {
                notes.push(format!("enable it with `dyn cluster enable {}`", self.name));
            }
            Some(_) => {}
            None => notes.push("this `dyn` does not know the feature: upgrade it".into()),
        }
        if !self.not_known_to.is_empty() {
            let effect = if self.state == State::On { ", so they do not serve" } else { "" };
            notes.push(format!("not known to {}{effect}: upgrade", self.not_known_to.join(", ")));
        }
        if !self.unanswered.is_empty() && self.state != State::On {
            notes.push(format!("no answer from {}: start", text::join(&self.unanswered)));
        }
        notes.join("; ")
    }

    fn as_json(&self) -> Value {
        json!({
            "feature": self.name,
            "number": self.number,
            "state": self.state.text(),
            "not_known_to": self.not_known_to,
            "unanswered": self.unanswered.iter().map(NodeId::to_string).collect::<Vec<_>>(),
        })
    }
}

impl FeaturesCommand {
    pub(super) async fn run(self) -> Result<Exit, CliError> {
        let client = self.connection.client().await?;
        check_founded(&client)?;
        let rows = ask_status(&client, ANSWER_WITHIN).await;
        let view = client.view();
        let lines = Line::all(view.features(), &NodeFeatures::all(&rows));
        if self.json {
            let features: Vec<Value> = lines.iter().map(Line::as_json).collect();
            output::json(&json!({"cluster": client.cluster(), "features": features}))?;
            return Ok(Exit::Ok);
        }
        output::line(table(&lines))?;
        Ok(Exit::Ok)
    }
}

fn table(lines: &[Line]) -> String {
    let rows = lines.iter().map(|line| {
        let what = Feature::from_number(line.number).map_or("", |it| it.description());
        [line.name.clone(), line.state.text().into(), what.into(), line.note()]
    });
    output::table(["feature", "state", "for", "note"], &[], rows.collect())
}

#[cfg(test)]
mod tests {
    use dynkv_admin::features::missing;
    use dynkv_client::ring::{Change, Entry, History};

    use super::*;

    fn node(id: &str, known: Option<Level>) -> NodeFeatures {
        NodeFeatures { node: id.parse().unwrap(), version: "0.1.8".into(), known }
    }

    fn on(changes: impl IntoIterator<Item = Change>) -> Features {
        let mut history = History::new();
        for (time, change) in (1..).zip(changes) {
            history.insert(Entry::new(time, "n1".parse().unwrap(), change).unwrap()).unwrap();
        }
        Features::fold(&history)
    }

    fn check(on: &Features, nodes: &[NodeFeatures], state: &str, note: &str) {
        let lines = Line::all(on, nodes);
        assert_eq!((lines[0].name.as_str(), lines[0].state.text()), ("moving", state));
        assert_eq!(lines[0].note(), note);
        assert_eq!(lines[0].as_json()["state"], state);
    }

    #[test]
    fn nodes_that_prevent_a_feature_are_named() {
        let all = || Some(Level::LATEST);
        let none = || Some(Level::default());
        let off = on([]);
        let on = on(Level(1).features().map(|it| it.to_change()));
        let new = [node("n1", all()), node("n2", all())];
        check(&off, &new, "ready", "enable it with `dyn cluster enable moving`");
        check(&on, &new, "on", "");
        let mixed = [node("n1", all()), node("n2", none()), node("n3", None)];
        check(
            &off,
            &mixed,
            "off",
            "not known to n2 (dynkv 0.1.8): upgrade; no answer from n3: start",
        );
        check(&on, &mixed, "on", "not known to n2 (dynkv 0.1.8), so they do not serve: upgrade");
        // A feature that is off and that no node knows is listed, but is missing on no node.
        let old = [node("n1", none())];
        assert_eq!(missing(&off, &old, &old[0]), None);
        assert_eq!(
            missing(&on, &old, &old[0]).as_deref(),
            Some("does not know the feature moving")
        );
        check(&off, &old, "off", "not known to n1 (dynkv 0.1.8): upgrade");
    }

    #[test]
    fn features_of_newer_versions_are_listed() {
        let later = Feature { number: 900, name: "flying".into(), since: "9.0.0".into() };
        let on = on([later.to_change()]);
        let nodes = [node("n1", Some(Level::LATEST))];
        let table = table(&Line::all(&on, &nodes));
        let line = table.lines().last().unwrap();
        assert!(line.starts_with("flying") && line.contains("upgrade it"), "{table}");
        assert_eq!(
            missing(&on, &nodes, &nodes[0]).as_deref(),
            Some("does not know the feature flying")
        );
    }
}
