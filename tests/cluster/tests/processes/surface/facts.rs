//! Facts about the interface, and their comparison with a file of pins.

use std::{collections::BTreeSet, env, fs};

use serde_json::Value;

const PINS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/processes/surface/pins");

const TYPES: [&str; 6] = ["boolean", "integer", "number", "string", "array", "object"];

/// Fields whose values programs compare, and which are the same in each run.
const WORDS: [&str; 5] = [".code", ".outcome", ".event", ".changes[].change", ".shares[].state"];

/// Begins a pin that only some runs show.
const VARIES: &str = "varies ";

/// What a test has observed, one line for each fact.
#[derive(Default)]
pub(super) struct Facts(BTreeSet<String>);

impl Facts {
    pub(super) fn add(&mut self, topic: &str, fact: &str) {
        self.0.insert(format!("{topic}: {fact}"));
    }

    pub(super) fn forget(&mut self, topics: &[&str]) {
        self.0.retain(|fact| !topics.iter().any(|topic| fact.starts_with(topic)));
    }

    /// Adds the path and type of each field.
    pub(super) fn json(&mut self, topic: &str, path: &str, value: &Value) {
        let kind = match value {
            Value::Null => "any",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) if WORDS.contains(&path) => &value.to_string(),
            Value::String(_) => "string",
            Value::Array(items) => {
                items.iter().for_each(|item| self.json(topic, &format!("{path}[]"), item));
                if !items.is_empty() {
                    return;
                }
                "array"
            }
            Value::Object(fields) => {
                for (name, field) in fields {
                    self.json(topic, &format!("{path}.{name}"), field);
                }
                if !fields.is_empty() {
                    return;
                }
                "object"
            }
        };
        self.add(topic, &format!("{path} {kind}"));
    }

    /// Adds the types and labels of the metrics whose names begin with `prefix`.
    pub(super) fn metrics(&mut self, prefix: &str, text: &str) {
        for line in text.lines() {
            let described = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' '));
            if let Some((name, kind)) = described.filter(|(name, _)| name.starts_with(prefix)) {
                self.add(name, kind);
            } else if let Some((name, labels)) = line.split_once('{')
                && name.starts_with(prefix)
            {
                for (label, _) in labels.split(',').filter_map(|pair| pair.split_once('=')) {
                    self.add(name, &format!("label {label}"));
                }
            }
        }
    }

    fn any_starts_with(&self, start: String) -> bool {
        self.0.range(start.clone()..).next().is_some_and(|fact| fact.starts_with(&start))
    }

    /// Whether a fact follows from more exact ones, as an array does from its elements.
    fn is_implied(&self, fact: &str) -> bool {
        // A command whose last required argument has become optional still takes the old calls.
        if fact.contains("requires [")
            && let Some(fewer) = fact.strip_suffix(" VALUE]")
        {
            return self.0.contains(&format!("{fewer}]"));
        }
        match fact.rsplit_once(' ') {
            Some((field, "array")) => self.any_starts_with(format!("{field}[]")),
            Some((field, "object")) => self.any_starts_with(format!("{field}.")),
            Some((field, "any")) => TYPES.iter().any(|kind| self.holds(&format!("{field} {kind}"))),
            _ => false,
        }
    }

    fn holds(&self, pin: &str) -> bool {
        match pin.strip_suffix('?').and_then(|pin| pin.rsplit_once(' ')) {
            Some((field, kind)) => {
                self.holds(&format!("{field} {kind}")) || self.0.contains(&format!("{field} any"))
            }
            None => self.0.contains(pin) || self.is_implied(pin),
        }
    }

    fn keeps(&self, line: &str) -> bool {
        line.starts_with(VARIES) || self.holds(line)
    }

    /// The text of a file of pins, without the lines that do not hold and with the new facts.
    fn recorded(&self, text: &str) -> String {
        let mut lines: Vec<&str> = text.lines().filter(|line| self.keeps(line)).collect();
        let known = Facts(lines.iter().map(|line| fact_of(line).into()).collect());
        let new = self.0.iter().filter(|fact| !known.holds(fact) && !self.is_implied(fact));
        lines.extend(new.map(String::as_str));
        lines.sort_by_key(|line| fact_of(line));
        lines.join("\n") + "\n"
    }

    /// Fails if a pin of `file` was not observed. With `DYNKV_RECORD`, rewrites the file instead.
    pub(super) fn check(&self, file: &str) {
        let path = format!("{PINS}/{file}.txt");
        let text = fs::read_to_string(&path).expect("a file of pins");
        if env::var_os("DYNKV_RECORD").is_some() {
            return fs::write(path, self.recorded(&text)).expect("a writable checkout");
        }
        assert!(!text.is_empty(), "{file}.txt is empty: run `.ci/record`");
        let lost: Vec<_> = text.lines().filter(|line| !self.keeps(line)).collect();
        assert!(
            lost.is_empty(),
            "programs rely on these lines of {file}.txt:\n{}\nIf the change is deliberate, run \
             `.ci/record`, and give users a step in CHANGELOG.md.",
            lost.join("\n")
        );
    }
}

/// A line of a file of pins without its marks.
fn fact_of(line: &str) -> &str {
    line.trim_start_matches(VARIES).trim_end_matches('?')
}

#[test]
fn pins_notice_lost_fields_and_other_types() {
    let mut facts = Facts::default();
    facts.json("t", "", &serde_json::json!({"all": [{"n": 1}], "eta": null}));
    for pin in [".all array", ".all any", ".all[].n integer", ".all[].n integer?", ".eta number?"] {
        assert!(facts.holds(&format!("t: {pin}")), "{pin}");
    }
    for pin in [".al any", ".all object", ".all[].n string?", ".eta number", ".other number?"] {
        assert!(!facts.holds(&format!("t: {pin}")), "{pin}");
    }
}

#[test]
fn recording_replaces_lost_pins_and_keeps_marks() {
    let mut facts = Facts::default();
    facts.json("t", "", &serde_json::json!({"a": 1, "b": null, "d": true, "f": 1}));
    let before = "t: .b integer?\nt: .c string\nt: .d string\n\
                  varies t: .e string\nvaries t: .f integer\n";
    let after = "t: .a integer\nt: .b integer?\nt: .d boolean\n\
                 varies t: .e string\nvaries t: .f integer\n";
    assert_eq!(facts.recorded(before), after);
    assert_eq!(facts.recorded(after), after);
}
