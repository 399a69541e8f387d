//! The examples in documents: runs the commands, and compares what they print.

use std::path::Path;

use dynkv_tests::process::{Process, command};

/// The line after the output of each command.
const END: &str = "@@@@";

/// A command in a document, and the answer beside it.
#[derive(Debug, Default)]
struct Example {
    command: String,
    answer: String,
}

/// The commands in the blocks for a console.
fn examples(document: &str) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    let blocks = document.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    for block in blocks {
        let mut continues = false;
        for line in block.lines() {
            if let Some(command) = line.strip_prefix("$ ") {
                examples.push(Example { command: command.into(), answer: String::new() });
            } else {
                let example = examples.last_mut().expect("a block begins with a command");
                let text = if continues { &mut example.command } else { &mut example.answer };
                text.push('\n');
                text.push_str(line);
            }
            let is_command = continues || line.starts_with("$ ");
            continues = is_command && (line.ends_with('\\') || line.ends_with('|'));
        }
    }
    examples
}

/// Whether `text` is `pattern`, where `...` stands for anything.
fn fits(text: &str, pattern: &str) -> bool {
    let parts: Vec<&str> = pattern.split("...").collect();
    let [first, parts @ .., last] = &parts[..] else { return text == pattern };
    let Some(mut rest) = text.strip_prefix(first) else { return false };
    for part in parts {
        match rest.find(part) {
            Some(at) => rest = &rest[at + part.len()..],
            None => return false,
        }
    }
    rest.ends_with(last)
}

/// `text` without what is different in each run. That includes the number of spaces, because the
/// width of a table's columns depends on their contents.
fn plain(text: &str) -> String {
    let line = |line: &str| {
        let line = without_wait(line).replace(" B", "B");
        line.split_whitespace().map(constant).collect::<Vec<_>>().join(" ")
    };
    text.trim().lines().map(line).collect::<Vec<_>>().join("\n")
}

/// `line` without the time in `after 2s:`, which on a busy machine can be `after 1m 7s:`.
fn without_wait(line: &str) -> String {
    if let Some((before, rest)) = line.split_once(" after ")
        && let Some((wait, rest)) = rest.split_once(':')
        && wait.split(' ').all(|part| part.trim_end_matches(['m', 's']).parse::<u32>().is_ok())
    {
        return format!("{before} after (wait):{rest}");
    }
    line.into()
}

/// The kind of a word if each run has another one there, or else the word.
fn constant(word: &str) -> &str {
    // A part of JSON, which has its own gaps.
    if word.contains('"') {
        return word;
    }
    let is_digit = |c: char| c.is_ascii_digit();
    let amount = word.trim_matches(['(', ')', ',', ':', ';']);
    let unit = amount.trim_start_matches(is_digit);
    match amount.starts_with(is_digit) {
        true if ["ms", "s", "B"].contains(&unit) => "(amount)",
        true if word.contains('.') && word.parse::<f64>().is_ok() => "(number)",
        true if word.starts_with("127.0.0.1:") => "(address)",
        true if word.ends_with('Z') => "(time)",
        _ if word.chars().take_while(char::is_ascii_hexdigit).count() >= 12 => "(hash)",
        _ => word,
    }
}

/// Runs all commands of `document` one after the other, and compares what they print on stdout.
/// `prepare` is a script that runs before them. The files that they write go to `home`.
///
/// # Panics
/// If an answer is different.
pub(crate) fn check_examples(document: &str, home: &Path, prepare: &str) {
    let examples = examples(document);
    assert!(examples.len() > 3, "the examples were not found");
    // One shell for all, because later commands use variables of earlier ones.
    let mut script = format!("{prepare}\n");
    for Example { command, .. } in &examples {
        script.push_str(&format!("{command}\nprintf '\\n{END}\\n'\n"));
    }
    let mut shell = Process::start(command("sh", home).current_dir(home).args(["-c", &script]));
    for Example { command, answer } in &examples {
        let real = shell.lines_until(END).join("\n");
        assert!(fits(&plain(&real), &plain(answer)), "{command}\n{real}\ninstead of{answer}");
    }
}

#[test]
fn only_the_length_of_a_wait_may_differ() {
    for wait in ["300ms", "1m", "1m 7s"] {
        assert_eq!(plain(&format!("done after {wait}: see")), plain("done after 2s: see"));
    }
    assert_ne!(plain("done after a while: see"), plain("done after 2s: see"));
    assert_ne!(plain("done after 1m: stop"), plain("done after 2s: see"));
}
