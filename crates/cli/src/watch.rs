//! `--watch`: a command that repeats.

use std::cell::Cell;
use std::io::{self, IsTerminal};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use dynkv_daemon::signals::Stop;
use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::Paragraph;
use tokio::time::sleep;

use crate::error::CliError;
use crate::exit::Exit;
use crate::screen::{self, View};
use crate::text::parse_duration;
use crate::{output, text};

/// Whether a command repeats, and how often.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Watch {
    /// Repeat every 2 seconds, or at another interval (`--watch=500ms`), until q or Ctrl-C
    #[arg(
        long,
        value_name = "TIME",
        value_parser = parse_duration,
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "2s"
    )]
    watch: Option<Duration>,
}

impl Watch {
    pub(crate) fn is_on(self) -> bool {
        self.watch.is_some()
    }

    /// Prints what `ask` returns: once, or again and again. A terminal always shows the latest
    /// answer. Other outputs get one after the other.
    pub(crate) async fn print(
        self,
        ask: impl AsyncFn() -> Result<String, CliError>,
    ) -> Result<Exit, CliError> {
        // An error at the beginning ends the command. Later ones may pass.
        let first = ask().await?;
        let Some(interval) = self.watch else {
            output::line(first)?;
            return Ok(Exit::Ok);
        };
        let ask = async || ask().await.unwrap_or_else(|error| format!("dyn: {error}"));
        if io::stdout().is_terminal() {
            let mut page = Page::new(first, interval);
            screen::show(&mut page, interval, ask).await?;
            // The alternate screen is gone, and with it the latest answer.
            output::line(page.text)?;
            return Ok(Exit::Ok);
        }
        let mut stop = Stop::listen()?;
        let mut text = first;
        loop {
            // An empty line separates texts, but not lines of JSON.
            let separator = if text.contains('\n') { "\n" } else { "" };
            output::line(format_args!("{text}{separator}"))?;
            let next = async {
                sleep(interval).await;
                ask().await
            };
            tokio::select! {
                _ = stop.recv() => return Ok(Exit::Ok),
                next = next => text = next,
            }
        }
    }
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// The latest answer.
struct Page {
    text: String,
    at: String,
    interval: Duration,
    /// The first visible line.
    scroll: u16,
    /// The number of lines, which depends on the width of the terminal.
    lines: Cell<usize>,
}

impl Page {
    fn new(text: String, interval: Duration) -> Page {
        Page { text, at: text::utc(now_ms()), interval, scroll: 0, lines: Cell::new(0) }
    }
}

impl View<String> for Page {
    fn update(&mut self, text: String) {
        (self.text, self.at) = (text, text::utc(now_ms()));
    }

    fn draw(&self, frame: &mut Frame<'_>) {
        let [body, foot] =
            Layout::vertical([Constraint::Fill(1), Constraint::Length(1)]).areas(frame.area());
        let lines = wrapped(&self.text, body.width.into());
        let hidden = lines.len() > body.height.into();
        self.lines.set(lines.len());
        let text = lines.into_iter().map(Line::from).collect::<Vec<_>>();
        frame.render_widget(Paragraph::new(text).scroll((self.scroll, 0)), body);
        let interval = text::duration(self.interval.as_millis() as u64);
        let keys = if hidden { "up and down scroll, q ends" } else { "q ends" };
        let note = format!("{}, every {interval}: {keys}", self.at);
        frame.render_widget(Paragraph::new(note).dim(), foot);
    }

    fn key(&mut self, key: KeyCode) {
        let last = self.lines.get().saturating_sub(1) as u16;
        self.scroll = match key {
            KeyCode::Up => self.scroll.saturating_sub(1),
            KeyCode::Down => (self.scroll + 1).min(last),
            KeyCode::PageUp => self.scroll.saturating_sub(10),
            KeyCode::PageDown => self.scroll.saturating_add(10).min(last),
            _ => self.scroll,
        };
    }
}

/// The lines of `text`, continued on the next line where they are too long, as terminals do it.
fn wrapped(text: &str, width: usize) -> Vec<String> {
    let wrap = |line: &str| {
        let letters: Vec<char> = line.chars().collect();
        let parts = letters.chunks(width.max(1)).map(|part| part.iter().collect());
        if line.is_empty() { vec![String::new()] } else { parts.collect() }
    };
    text.lines().flat_map(wrap).collect()
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::*;

    #[test]
    fn long_lines_are_continued() {
        assert_eq!(wrapped("abcde\n\nfg", 3), ["abc", "de", "", "fg"]);
        assert_eq!(wrapped("é", 0), ["é"]);
    }

    #[test]
    fn long_texts_can_be_scrolled() {
        let text = (0..9).map(|line| format!("line {line}")).collect::<Vec<_>>().join("\n");
        let interval = Duration::from_secs(2);
        let mut page = Page { at: "now".into(), ..Page::new(text, interval) };
        let mut terminal = Terminal::new(TestBackend::new(50, 4)).unwrap();
        let mut drawn = |page: &Page| {
            terminal.draw(|frame| page.draw(frame)).unwrap();
            terminal.backend().to_string()
        };
        let first = drawn(&page);
        assert!(first.contains("line 0") && !first.contains("line 3"), "{first}");
        assert!(first.contains("now, every 2s: up and down scroll, q ends"), "{first}");
        page.key(KeyCode::Down);
        assert!(drawn(&page).contains("line 3"));
        page.key(KeyCode::PageDown);
        assert_eq!(page.scroll, 8);
        page.update("short".into());
        page.key(KeyCode::PageUp);
        assert!(drawn(&page).contains("short"));
    }
}
