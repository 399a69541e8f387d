//! The patterns of `KEYS`, `SCAN` and `HSCAN`. They match bytes, and none is malformed.

use bytes::Bytes;

use crate::reply::{Reply, beyond_limit};

pub(crate) const PATTERN_BYTES_MAX: usize = 512;

/// Matching blocks its thread, and a text can take a step for each pair of bytes.
const STEPS_MAX: usize = 10_000_000;

/// Matches the keys of one page, or the fields of one hash.
#[derive(Clone, Default)]
pub(crate) struct Matcher {
    steps: usize,
}

impl Matcher {
    pub(crate) fn matching(
        &mut self,
        pattern: &[u8],
        texts: impl IntoIterator<Item = Bytes>,
    ) -> Result<Vec<Bytes>, Reply> {
        let mut found = Vec::new();
        for text in texts {
            if self.steps > STEPS_MAX {
                return Err(beyond_limit("matching the pattern takes too long: simplify it"));
            }
            found.extend(matches(pattern, &text, &mut self.steps).then_some(text));
        }
        Ok(found)
    }
}

/// The bytes with which all matching keys begin.
pub(crate) fn prefix(mut pattern: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    loop {
        match pattern {
            [] | [b'*' | b'?' | b'[', ..] => return prefix,
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                prefix.push(*byte);
                pattern = rest;
            }
        }
    }
}

fn matches(mut pattern: &[u8], mut text: &[u8], steps: &mut usize) -> bool {
    // Where to go on if the latest star takes another byte. Earlier stars never need to.
    let mut star = None;
    while let [byte, after @ ..] = text
        && pattern != b"*"
    {
        *steps += if pattern.starts_with(b"[") { pattern.len() } else { 1 };
        if let [b'*', rest @ ..] = pattern {
            (pattern, star) = (rest, Some((pattern, after)));
            continue;
        }
        let next = step(pattern, *byte).map(|rest| (rest, after));
        let Some(next) = next.or(star) else { return false };
        (pattern, text) = next;
    }
    pattern.iter().all(|byte| *byte == b'*')
}

/// The rest of the pattern, if its first item matches `byte`.
fn step(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (is_negated, mut class) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => return Some(rest),
        [b'[', b'^', class @ ..] => (true, class),
        [b'[', class @ ..] => (false, class),
        [b'\\', one, rest @ ..] | [one, rest @ ..] => return (*one == byte).then_some(rest),
    };
    let mut is_listed = false;
    loop {
        let (from, to, rest) = match class {
            rest @ [] | [b']', rest @ ..] => return (is_listed != is_negated).then_some(rest),
            [b'\\', one, rest @ ..] => (one, one, rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [one, rest @ ..] => (one, one, rest),
        };
        is_listed |= (*from..=*to).contains(&byte);
        class = rest;
    }
}
