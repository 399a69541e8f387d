//! Changes of members and their forms as text and JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::str::FromStr;

use dynkv_client::ClusterView;
use dynkv_client::proto::NodeInfo;
use dynkv_client::ring::{Change, Layout, Member, Membership, NodeId};
use serde::{Serialize, Serializer};
use serde_json::{Map, Value};

use super::layout::{self, Naming};
use super::spec::{MemberError, MemberSpec, shared_host};
use crate::error::AdminError;
use crate::text::quoted;

/// Changes by kind, in the order in which they are made. Nodes join before others go, so that no
/// data moves to a node that goes.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Changes {
    /// The regions of zones.
    pub region: Vec<Naming>,
    /// Nodes to add.
    pub join: Vec<Newcomer>,
    /// Nodes to remove at once, with those that take their places.
    pub replace: Vec<Replacement>,
    /// New zones.
    pub zone: Vec<Setting<String>>,
    /// New hosts.
    pub host: Vec<Setting<String>>,
    /// New weights.
    pub weight: Vec<Setting<u32>>,
    /// The new number of replicas.
    pub replicas: Option<u8>,
    /// Nodes that hand over their data and leave.
    pub leave: Vec<NodeId>,
    /// Dead nodes to remove at once.
    pub remove: Vec<NodeId>,
    /// Removed or replaced nodes or hosts that may take the last copy of a partition with them.
    pub accept_loss: Vec<NodeId>,
}

/// A node that joins: `n4`, or `n4=HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Newcomer {
    /// Its id.
    pub node: NodeId,
    /// Its address, if it has not been started yet.
    pub address: Option<String>,
}

impl FromStr for Newcomer {
    type Err = MemberError;

    fn from_str(text: &str) -> Result<Newcomer, MemberError> {
        if text.contains('=') {
            // The syntax of founding members, without their options: those are separate here.
            let MemberSpec { member, address } = text.parse()?;
            if member == Member::new(member.id) && !text.contains(',') {
                return Ok(Newcomer { node: member.id, address: Some(address) });
            }
            return Err(MemberError::Option {
                option: text.split_once(',').unwrap_or_default().1.into(),
            });
        }
        let node = NodeId::try_from(text)
            .map_err(|source| MemberError::Id { text: text.into(), source })?;
        Ok(Newcomer { node, address: None })
    }
}

/// An old node and the one that replaces it: `n3=n4`, or `n3=n4=HOST:PORT`.
pub type Replacement = Setting<Newcomer>;

/// A value for a node: `n1=2`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting<T>(pub NodeId, pub T);

impl<T: FromStr<Err: Display>> FromStr for Setting<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Setting<T>, String> {
        let (node, value) =
            text.split_once('=').ok_or_else(|| format!("'{text}': write NODE=VALUE"))?;
        let node = node.parse().map_err(|error| format!("'{node}': {error}"))?;
        let value = value.parse().map_err(|why| format!("'{value}' for node {node}: {why}"))?;
        Ok(Setting(node, value))
    }
}

/// Reads the weight of a node: `n1=2`. The plan checks its range.
pub fn parse_weight(text: &str) -> Result<Setting<u32>, String> {
    let Setting::<String>(node, weight) = text.parse()?;
    let wrong = |_| format!("'{weight}' for node {node}: write a whole number from 1 to 100");
    Ok(Setting(node, weight.parse().map_err(wrong)?))
}

fn parse_replicas(text: &str) -> Result<u8, String> {
    text.parse().map_err(|_| format!("'{text}': write a whole number from 1 to 16"))
}

impl Changes {
    /// Adds a host for each new node that runs at the same address as another new node, or as a
    /// member whose host is known.
    pub(super) fn mark_hosts(&mut self, view: &ClusterView) {
        self.mark_neighbours(view);
        let new: Vec<(NodeId, String)> = self
            .newcomers()
            .filter_map(|Newcomer { node, address }| {
                let known = || view.node(node).map(|info| &info.address);
                let host = shared_host(address.as_ref().or_else(known)?);
                (!host.is_empty()).then(|| (*node, host.to_owned()))
            })
            .collect();
        for (node, host) in &new {
            let mut members = view.membership().members().map(|state| &state.member);
            let neighbour = members.find(|member| {
                let address = view.node(&member.id).map_or("", |info| &info.address);
                !member.host.is_empty() && shared_host(address) == host
            });
            let shared = new.iter().any(|(other, at)| other != node && at == host);
            let host = match neighbour {
                Some(member) => &member.host,
                None if shared => host,
                None => continue,
            };
            if find(&self.host, *node).is_none() {
                self.host.push(Setting(*node, host.clone()));
            }
        }
    }

    pub(super) fn newcomers(&self) -> impl Iterator<Item = &Newcomer> {
        self.join.iter().chain(self.replace.iter().map(|replacement| &replacement.1))
    }

    /// Reads `{"leave": ["n3"]}`: each member is an option with the list of its values.
    pub fn from_json(request: Value) -> Result<Changes, AdminError> {
        let mut changes = Changes::default();
        for (name, list) in members(request)? {
            match name.as_str() {
                "region" => changes.region = values(&name, list)?,
                "replicas" => match values_with(&name, list, parse_replicas)?[..] {
                    [replicas] => changes.replicas = Some(replicas),
                    _ => return Err(AdminError::Invalid("replicas: give one number".into())),
                },
                "join" => changes.join = values(&name, list)?,
                "replace" => changes.replace = values(&name, list)?,
                "zone" => changes.zone = values(&name, list)?,
                "host" => changes.host = values(&name, list)?,
                "weight" => changes.weight = values_with(&name, list, parse_weight)?,
                "leave" => changes.leave = values(&name, list)?,
                "accept_loss" => changes.accept_loss = values(&name, list)?,
                "remove" => changes.remove = values(&name, list)?,
                _ => {
                    return Err(AdminError::Invalid(format!(
                        "there is no change {name:?}: use join, replace, zone, host, weight, leave, remove, accept_loss, replicas or region"
                    )));
                }
            }
        }
        Ok(changes)
    }

    /// The changes as entries of the history, given the current members.
    pub(super) fn resolve(&self, membership: &Membership) -> Result<Vec<Change>, AdminError> {
        self.check_once()?;
        let set = |mut member: Member| {
            let of = |pairs: &[Setting<String>]| find(pairs, member.id);
            let (zone, host, weight) =
                (of(&self.zone), of(&self.host), find(&self.weight, member.id));
            member.zone = zone.unwrap_or(member.zone);
            member.host = host.unwrap_or(member.host);
            member.weight = weight.unwrap_or(member.weight);
            member
        };
        let mut changes = Vec::new();
        if !self.region.is_empty() {
            changes.push(layout::change(Layout::Regions(layout::zones(&self.region)?))?);
        }
        let mut new = BTreeSet::new();
        for Newcomer { node, .. } in &self.join {
            new.insert(*node);
            changes.push(Change::Join(set(Member::new(*node))));
        }
        for Setting(old, Newcomer { node, .. }) in &self.replace {
            new.insert(*node);
            let mut member = Member::new(*node);
            // The host is not taken over: the new node is usually on another machine.
            if let Some(state) = membership.member(old) {
                member = member.with_weight(state.member.weight).with_zone(&*state.member.zone);
            }
            changes.push(Change::Replace { old: *old, new: set(member) });
        }
        let placed: BTreeSet<NodeId> = self
            .zone
            .iter()
            .chain(&self.host)
            .map(|Setting(node, _)| *node)
            .filter(|node| !new.contains(node))
            .collect();
        for node in placed {
            let known = membership.member(&node).map(|state| state.member.clone());
            let Member { zone, host, .. } = set(known.unwrap_or_else(|| Member::new(node)));
            changes.push(Change::Place { node, zone, host });
        }
        let weights = self.weight.iter().filter(|Setting(node, _)| !new.contains(node));
        changes.extend(weights.map(|&Setting(node, weight)| Change::Weight { node, weight }));
        changes.extend(self.replicas.map(Layout::Replicas).map(layout::change).transpose()?);
        changes.extend(self.leave.iter().copied().map(Change::Leave));
        changes.extend(self.remove.iter().copied().map(Change::Remove));
        if changes.is_empty() {
            return Err(AdminError::Invalid(
                "there are no changes: give some, for example --join n4=10.0.0.4:7400 or --leave n3"
                    .into(),
            ));
        }
        Ok(changes)
    }

    /// The addresses of new nodes, as far as they were given. Boot counter 0 is the lowest, so the
    /// address that a node announces itself takes precedence.
    pub(super) fn addresses(&self) -> Vec<NodeInfo> {
        let info = |newcomer: &Newcomer| {
            let address = newcomer.address.clone()?;
            Some(NodeInfo { id: newcomer.node, address, boot: 0, disk: 0, version: String::new() })
        };
        self.newcomers().filter_map(info).collect()
    }

    /// The changes as options for another command line.
    pub(super) fn arguments(&self) -> String {
        let option = |(name, values): (&'static str, Vec<String>)| {
            values
                .into_iter()
                .map(move |value| format!("--{} {}", name.replace('_', "-"), quoted(&value)))
        };
        self.options().into_iter().flat_map(option).collect::<Vec<_>>().join(" ")
    }

    /// The options by name, with all their values.
    fn options(&self) -> [(&'static str, Vec<String>); 10] {
        fn texts<T>(values: &[T], text: impl Fn(&T) -> String) -> Vec<String> {
            values.iter().map(text).collect()
        }
        let newcomer = |Newcomer { node, address }: &Newcomer| match address {
            Some(address) => format!("{node}={address}"),
            None => node.to_string(),
        };
        let replacement = |Setting(old, new): &Replacement| format!("{old}={}", newcomer(new));
        [
            ("region", texts(&self.region, Naming::to_string)),
            ("join", texts(&self.join, newcomer)),
            ("replace", texts(&self.replace, replacement)),
            ("zone", texts(&self.zone, |Setting(node, zone)| format!("{node}={zone}"))),
            ("host", texts(&self.host, |Setting(node, host)| format!("{node}={host}"))),
            ("weight", texts(&self.weight, |Setting(node, weight)| format!("{node}={weight}"))),
            ("replicas", texts(self.replicas.as_slice(), u8::to_string)),
            ("leave", texts(&self.leave, NodeId::to_string)),
            ("remove", texts(&self.remove, NodeId::to_string)),
            ("accept_loss", texts(&self.accept_loss, NodeId::to_string)),
        ]
    }

    /// Checks that no node is named twice in one kind of change, or goes in two ways.
    fn check_once(&self) -> Result<(), AdminError> {
        let mut seen: BTreeMap<(&str, NodeId), ()> = BTreeMap::new();
        let going = self.replace.iter().map(|replacement| replacement.0);
        let going = going.chain(self.leave.iter().copied()).chain(self.remove.iter().copied());
        let named = self
            .newcomers()
            .map(|newcomer| ("to join", newcomer.node))
            .chain(going.map(|node| ("to go", node)))
            .chain(self.zone.iter().map(|Setting(node, _)| ("with a zone", *node)))
            .chain(self.host.iter().map(|Setting(node, _)| ("with a host", *node)))
            .chain(self.weight.iter().map(|Setting(node, _)| ("with a weight", *node)));
        for (what, node) in named {
            if seen.insert((what, node), ()).is_some() {
                return Err(AdminError::Invalid(format!(
                    "node {node} is named twice {what}: name it once"
                )));
            }
        }
        Ok(())
    }
}

/// The form that [`Changes::from_json`] reads.
impl Serialize for Changes {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_map(self.options().into_iter().filter(|(_, values)| !values.is_empty()))
    }
}

pub(super) fn members(request: Value) -> Result<Map<String, Value>, AdminError> {
    match request {
        Value::Object(members) => Ok(members),
        _ => Err(AdminError::Invalid(r#"give an object, for example {"leave": ["n3"]}"#.into())),
    }
}

/// Reads a list of texts.
pub(super) fn values<T: FromStr<Err: Display>>(
    name: &str,
    list: Value,
) -> Result<Vec<T>, AdminError> {
    values_with(name, list, |text| text.parse().map_err(|error: T::Err| error.to_string()))
}

fn values_with<T>(
    name: &str,
    list: Value,
    parse: fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, AdminError> {
    let wrong = |reason: String| AdminError::Invalid(format!("{name}: {reason}"));
    let value = |value: &Value| match value {
        Value::String(text) => parse(text).map_err(wrong),
        other => Err(wrong(format!("{other} is not a text"))),
    };
    list.as_array().ok_or_else(|| wrong("give a list of texts".into()))?.iter().map(value).collect()
}

fn find<T: Clone>(pairs: &[Setting<T>], wanted: NodeId) -> Option<T> {
    pairs.iter().find(|Setting(node, _)| *node == wanted).map(|Setting(_, value)| value.clone())
}

#[cfg(test)]
mod tests {
    use dynkv_client::ring::{Entry, Founding, FoundingId, History, PartitionCount};
    use serde_json::json;

    use super::*;

    fn parse(line: &str) -> Result<Changes, AdminError> {
        let mut lists: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for pair in line.split(' ').collect::<Vec<_>>().chunks(2) {
            lists.entry(&pair[0][2..]).or_default().push(pair[1]);
        }
        Changes::from_json(json!(lists))
    }

    #[test]
    fn json_has_the_options_of_the_command() {
        let changes = Changes::from_json;
        let all = json!({
            "join": ["n4=10.0.0.4:7400", "n5"], "replace": ["n1=n6"], "zone": ["n2=b"],
            "host": ["n2=h"], "weight": ["n3=4"], "leave": ["n7"], "remove": ["n8"],
        });
        assert_eq!(json!(changes(all.clone()).unwrap()), all);
        assert_eq!(
            changes(all).unwrap().arguments(),
            "--join n4=10.0.0.4:7400 --join n5 --replace n1=n6 --zone n2=b --host n2=h --weight n3=4 --leave n7 --remove n8"
        );
        for (wrong, expected) in [
            (json!(["leave"]), "object"),
            (json!({"leave": "n3"}), "leave: give a list"),
            (json!({"leave": [3]}), "leave: 3 is not a text"),
            (json!({"leave": ["N3"]}), "leave: "),
            (json!({"weight": ["n3"]}), "NODE=VALUE"),
            (
                json!({"weight": ["n3=abc"]}),
                "'abc' for node n3: write a whole number from 1 to 100",
            ),
            (json!({"replicas": ["1.5"]}), "'1.5': write a whole number from 1 to 16"),
            (json!({"stay": ["n3"]}), "no change \"stay\""),
        ] {
            let error = changes(wrong).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    fn id(text: &str) -> NodeId {
        text.parse().unwrap()
    }

    fn membership() -> Membership {
        let member =
            |node: &str| Member::new(id(node)).with_zone("a").with_host("rack").with_weight(3);
        let founding = Founding {
            id: FoundingId::new(7),
            cluster: "c".into(),
            partitions: PartitionCount::new(16).unwrap(),
            replicas: 3,
            members: ["n1", "n2", "n3"].map(member).to_vec(),
        };
        let mut history = History::new();
        history.insert(Entry::new(1, id("n1"), Change::Create(founding)).unwrap()).unwrap();
        Membership::fold(&history)
    }

    fn resolved(line: &str) -> Vec<Change> {
        parse(line).unwrap().resolve(&membership()).unwrap()
    }

    #[test]
    fn changes_have_a_fixed_order() {
        assert!(Changes::default().resolve(&membership()).is_err());
        let changes = resolved(
            "--remove n9 --leave n3 --weight n1=2 --join n4=h:1 --weight n4=5 --zone n4=b --zone n2=b",
        );
        assert_eq!(
            changes,
            [
                Change::Join(Member::new(id("n4")).with_weight(5).with_zone("b")),
                Change::Place { node: id("n2"), zone: "b".into(), host: "rack".into() },
                Change::Weight { node: id("n1"), weight: 2 },
                Change::Leave(id("n3")),
                Change::Remove(id("n9")),
            ]
        );
    }

    #[test]
    fn replacement_keeps_weight_and_zone() {
        let new = Member::new(id("n4")).with_weight(3).with_zone("a");
        assert_eq!(
            resolved("--replace n1=n4"),
            [Change::Replace { old: id("n1"), new: new.clone() }]
        );
        let elsewhere = new.with_zone("b").with_host("h7");
        let line = "--replace n1=n4=10.0.0.4:7400 --zone n4=b --host n4=h7";
        assert_eq!(resolved(line), [Change::Replace { old: id("n1"), new: elsewhere }]);
        let addresses = parse(line).unwrap().addresses();
        assert_eq!((addresses[0].id, addresses[0].address.as_str()), (id("n4"), "10.0.0.4:7400"));
    }

    #[test]
    fn printed_options_can_be_parsed() {
        let line = "--region eu=a,b --join n4=10.0.0.4:7400 --join n5 --replace n1=n6=db6:1 --zone n2=b --host n2=h --weight n3=4 --replicas 5 --leave n7 --remove n8";
        assert_eq!(parse(line).unwrap().arguments(), line);
        let six = parse("--join n4=[::1]:1").unwrap();
        assert_eq!(six.arguments(), "--join 'n4=[::1]:1'");
        let odd =
            Changes { host: vec![Setting(id("n2"), "rack 7's".into())], ..Changes::default() };
        assert_eq!(odd.arguments(), r#"--host "n2=rack 7's""#);
    }

    #[test]
    fn invalid_changes_are_refused() {
        for wrong in [
            "--join N4",
            "--join n4=h",
            "--join n4=h:1,zone=b",
            "--replace n1",
            "--replace n1=N2",
            "--zone n1",
            "--weight n1=x",
            "--weight n1=-1",
            "--leave N1",
            "--region eu",
            "--region eu=a,",
            "--region e/u=a",
            "--replicas 3 --replicas 4",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
        for twice in [
            "--join n4 --replace n1=n4",
            "--leave n1 --remove n1",
            "--zone n1=a --zone n1=b",
            "--region eu=a --region us=a",
        ] {
            let error = parse(twice).unwrap().resolve(&membership()).unwrap_err();
            assert!(error.to_string().contains("named twice"), "{error}");
        }
    }
}
