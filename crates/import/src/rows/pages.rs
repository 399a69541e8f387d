//! Tells whether files with the pages of a scan or of a range of etcd lack a page.
//!
//! A page says whether another one follows, but not which page it follows. So the numbers in the
//! names of the files must show that.

use std::collections::BTreeSet;

/// The name of a file around its last number, and that number.
type Numbered = (String, String, u64);

#[derive(Default)]
pub(super) struct Pages {
    /// The files that say that more rows follow.
    continued: Vec<String>,
    numbered: BTreeSet<Numbered>,
    /// Whether a file says that no rows follow.
    has_last: bool,
}

impl Pages {
    /// Adds a file. Its `name` is empty if it is the whole source.
    pub(super) fn add(&mut self, name: &str, has_more: bool) {
        self.numbered.extend(numbered(name));
        match has_more {
            true => self.continued.push(name.into()),
            false => self.has_last = true,
        }
    }

    /// Why the files lack rows.
    pub(super) fn missing(&self) -> Option<String> {
        self.missing_next().or_else(|| self.missing_previous())
    }

    /// A series begins with 0 or 1. A file that says nothing of further rows may be no page at all,
    /// and its number may be a date.
    fn missing_previous(&self) -> Option<String> {
        let name = self.continued.iter().find(|name| {
            numbered(name).is_some_and(|(before, after, at)| {
                at > 1 && !self.numbered.contains(&(before, after, at - 1))
            })
        })?;
        Some(format!(
            "the page before {name} is missing: add it, and number the files from 1, as in page-1.json and page-2.json"
        ))
    }

    fn missing_next(&self) -> Option<String> {
        let name = self.continued.iter().find(|name| match numbered(name) {
            Some((before, after, at)) => !self.numbered.contains(&(before, after, at + 1)),
            None => !self.has_last,
        })?;
        Some(match name.as_str() {
            "" => {
                "it says that more rows follow: export again without --limit or --max-items".into()
            }
            _ => format!(
                "{name} says that more rows follow, and the next page is missing: add it, and number the files without gaps, as in page-1.json and page-2.json"
            ),
        })
    }
}

fn numbered(name: &str) -> Option<Numbered> {
    let end = name.rfind(|letter: char| letter.is_ascii_digit())? + 1;
    if name[end..].contains(std::path::is_separator) {
        return None;
    }
    let before = name[..end].trim_end_matches(|letter: char| letter.is_ascii_digit());
    let number = name[before.len()..end].parse().ok().filter(|it| *it < u64::MAX)?;
    Some((before.into(), name[end..].into(), number))
}
