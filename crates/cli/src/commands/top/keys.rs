//! `dyn top --keys`

use std::io::{self, IsTerminal};
use std::time::Duration;

use dynkv_admin::AdminError;
use dynkv_admin::address::show_key;
use dynkv_admin::load::{self, KeyRate, KeysLoad};
use dynkv_client::Client;
use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Stylize;
use ratatui::widgets::Paragraph;
use serde_json::json;

use crate::error::CliError;
use crate::exit::Exit;
use crate::nodes::{about, reason, unanswered};
use crate::screen::{self, View};
use crate::{output, text};

/// Shows the keys of `buckets` live, or prints them once.
pub(super) async fn run(
    client: &Client,
    buckets: &[String],
    limit: usize,
    interval: Duration,
    json: bool,
) -> Result<Exit, CliError> {
    let ask = async || load::keys(client, buckets, limit).await;
    let report = ask().await?;
    let title = match buckets {
        [] => format!("cluster {}", client.cluster()),
        _ => format!("bucket {}", text::printable(&text::join(buckets))),
    };
    if json {
        output::line(text::printable_json(&json!(report).to_string()))?;
    } else if io::stdout().is_terminal() {
        let text = as_text(&title, &report);
        let mut view = KeysView { title, text, is_paused: false, scroll: 0 };
        screen::show(&mut view, interval, ask).await?;
    } else {
        output::line(as_text(&title, &report))?;
    }
    Ok(Exit::Ok)
}

fn as_text(title: &str, report: &KeysLoad) -> String {
    let all = rate(report.requests_per_second);
    let mut lines = vec![format!("{title}: {all} requests/s in the last minute")];
    for (node, error) in unanswered(&report.nodes) {
        let reason = text::one_line(&about(node, reason(error)));
        lines.push(format!("incomplete, because a node is missing: {reason}"));
    }
    for (name, keys) in [("hottest", &report.hottest), ("largest", &report.largest)] {
        if !keys.is_empty() {
            let header = ["share", "req/s", "reads/s", "writes/s", "bytes/s", "size", "key"];
            let table = output::table(header, &[0, 1, 2, 3, 4, 5], keys.iter().map(row).collect());
            lines.push(format!("\n{name} keys (rates are estimates)\n{table}"));
        }
    }
    if report.largest.is_empty() {
        lines.push("no key has had a request".into());
    }
    lines.join("\n")
}

fn row(key: &KeyRate) -> [String; 7] {
    // A key that is only known for its size has had requests, but their number is unknown.
    let sampled = |text: String| if key.share > 0.0 { text } else { "-".into() };
    let shown = show_key(&key.key);
    // Tables join the spaces of a cell, and different keys would look the same.
    let shown = if text::one_line(&shown) == shown { shown } else { spaces_escaped(&shown) };
    let more = if key.truncated && !shown.contains("...") { "..." } else { "" };
    [
        sampled(format!("{:.1} %", key.share * 100.0)),
        sampled(rate(key.rate.requests_per_second)),
        sampled(rate(key.rate.reads_per_second)),
        sampled(rate(key.rate.writes_per_second)),
        sampled(text::bytes(key.bytes_per_second.ceil() as u64)),
        text::bytes(key.size_bytes),
        format!("{}/{shown}{more}", key.bucket),
    ]
}

fn spaces_escaped(text: &str) -> String {
    let escape = |c: char| match c.is_whitespace() {
        true => c.escape_unicode().to_string(),
        false => c.to_string(),
    };
    text.chars().map(escape).collect()
}

/// A number per second. One request a minute is not shown as none.
fn rate(per_second: f64) -> String {
    match per_second {
        ..=0.0 | 10.0.. => format!("{per_second:.0}"),
        0.1.. => format!("{per_second:.1}"),
        _ => format!("{per_second:.2}"),
    }
}

/// The screen: the latest report as text.
struct KeysView {
    title: String,
    text: String,
    is_paused: bool,
    /// The first visible line.
    scroll: u16,
}

impl KeysView {
    fn scroll_to(&mut self, line: u16) {
        self.scroll = line.min(self.text.lines().count().saturating_sub(1) as u16);
    }
}

impl View<Result<KeysLoad, AdminError>> for KeysView {
    fn update(&mut self, report: Result<KeysLoad, AdminError>) {
        if !self.is_paused {
            self.text = match report {
                Ok(report) => as_text(&self.title, &report),
                Err(error) => text::one_line(&error.to_string()),
            };
            self.scroll_to(self.scroll);
        }
    }

    fn draw(&self, frame: &mut Frame<'_>) {
        let areas = [Constraint::Fill(1), Constraint::Length(1)];
        let [body, foot] = Layout::vertical(areas).areas(frame.area());
        frame.render_widget(Paragraph::new(&*self.text).scroll((self.scroll, 0)), body);
        let pause = if self.is_paused { "space continues" } else { "space pauses" };
        let keys = format!("q ends, {pause}, up and down scroll");
        frame.render_widget(Paragraph::new(keys).dim(), foot);
    }

    fn key(&mut self, key: KeyCode) {
        match key {
            KeyCode::Char(' ') => self.is_paused = !self.is_paused,
            KeyCode::Up => self.scroll_to(self.scroll.saturating_sub(1)),
            KeyCode::Down => self.scroll_to(self.scroll + 1),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use dynkv_client::Error;
    use dynkv_client::proto::{KeyLoadReply, KeyRequests};
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;
    use crate::nodes::NodeAnswer;
    use crate::nodes::tests::{id, lines};

    /// Two nodes have each had 100 gets of `key` in 10 s, and a third one is down.
    fn report(key: &[u8]) -> KeysLoad {
        let (mut reply, mut hot) = (KeyLoadReply::default(), KeyRequests::default());
        (hot.bucket, hot.key) = ("b".into(), key.to_vec().into());
        let mut large = hot.clone();
        (large.key, large.size) = ("large".into(), 2048);
        (hot.reads, hot.work, hot.bytes, hot.size) = (100, 100, 5000, 30);
        (reply.window_ms, reply.requests, reply.work) = (10_000, 200, 200);
        reply.keys = vec![hot, large];
        let down = Err(Error::Connect { message: "long".into() });
        let rows = [("n1", Ok(reply.clone())), ("n2", Ok(reply)), ("n3", down)];
        KeysLoad::of(&rows.map(|(node, answer)| NodeAnswer { node: id(node), answer }), 1)
    }

    #[test]
    fn nodes_are_summed_and_a_missing_one_is_named() {
        let lines = lines(&as_text("cluster c", &report(b"k")));
        assert_eq!(lines[0], "cluster c: 40 requests/s in the last minute");
        assert!(lines[1].starts_with("incomplete") && lines[1].contains("n3: is down"));
        assert_eq!(lines[5], "50.0 % 20 20 0 1000 B 30 B b/k");
        assert_eq!(lines[9], "- - - - - 2.0 KiB b/large");
    }

    #[test]
    fn keys_stay_text() {
        for (key, shown) in [
            (&b"\xff\x1b"[..], "b/ff1b (hex)"),
            (b"a b", "b/a b"),
            (b"a ", r"b/a\u{20}"),
            ("\n\u{9b}2J\u{202e}".as_bytes(), r"b/\n\u{9b}2J\u{202e}"),
        ] {
            let report = report(key);
            assert_eq!(row(&report.hottest[0])[6], shown);
            let json = text::printable_json(&json!(report).to_string());
            assert!(!json.contains(text::controls_terminal), "{json:?}");
            assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap(), json!(report));
        }
    }

    #[test]
    fn screen_follows_the_reports_unless_it_is_paused() {
        let mut view = KeysView { title: "c".into(), text: "".into(), is_paused: false, scroll: 0 };
        let mut terminal = Terminal::new(TestBackend::new(100, 12)).unwrap();
        for (key, shown) in [("one", "b/one"), ("two", "b/one"), ("three", "b/three")] {
            view.update(Ok(report(key.as_bytes())));
            terminal.draw(|frame| view.draw(frame)).unwrap();
            assert!(terminal.backend().to_string().contains(shown), "{key}");
            view.key(KeyCode::Char(' '));
        }
    }
}
