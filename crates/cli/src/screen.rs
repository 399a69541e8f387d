//! The whole terminal, for commands that update what they show.

use std::io::{self, IsTerminal};
use std::pin::pin;
use std::thread;
use std::time::Duration;

use dynkv_daemon::signals::{Reload, Stop};
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use ratatui::crossterm::terminal;
use ratatui::{DefaultTerminal, Frame};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::error::CliError;

/// The columns for text on stdout. Longer lines are hard to read.
pub(crate) fn width() -> usize {
    const MAX: u16 = 100;
    let terminal = io::stdout().is_terminal().then(|| terminal::size().ok()).flatten();
    terminal.map_or(MAX, |(columns, _)| columns.clamp(40, MAX)).into()
}

/// What [`show`] draws.
pub(crate) trait View<T> {
    /// Takes new data.
    fn update(&mut self, data: T);

    /// Draws the latest data.
    fn draw(&self, frame: &mut Frame<'_>);

    /// Handles a key press. Keys that end the command are handled elsewhere.
    fn key(&mut self, key: KeyCode);
}

/// Shows `view` and updates it at each interval with what `ask` returns, until the user or a signal
/// ends it. The terminal is then as before, also after an error or a panic.
pub(crate) async fn show<T>(
    view: &mut impl View<T>,
    interval: Duration,
    mut ask: impl AsyncFnMut() -> T,
) -> Result<(), CliError> {
    let mut screen = Screen::open()?;
    loop {
        let due = Instant::now() + interval;
        let mut next = pin!(async {
            sleep_until(due).await;
            ask().await
        });
        let data = loop {
            screen.terminal.draw(|frame| view.draw(frame)).map_err(CliError::Output)?;
            // Keys work also while nodes are slow to answer.
            tokio::select! {
                input = screen.input() => match input {
                    Input::End => return Ok(()),
                    Input::Key(key) => view.key(key),
                    Input::Redraw => {}
                },
                data = &mut next => break data,
            }
        };
        view.update(data);
    }
}

enum Input {
    Key(KeyCode),
    /// The terminal has another size.
    Redraw,
    End,
}

/// The terminal in raw mode, with its alternate screen.
struct Screen {
    terminal: DefaultTerminal,
    events: mpsc::UnboundedReceiver<Event>,
    stop: Stop,
    hangup: Reload,
}

impl Screen {
    fn open() -> Result<Screen, CliError> {
        // Signals first: none may end the process while the terminal is in raw mode.
        let (stop, hangup) = (Stop::listen()?, Reload::listen()?);
        let unusable = |error: io::Error| {
            CliError::Refused(format!(
                "this terminal cannot be used ({error}): redirect the output to get plain text"
            ))
        };
        let terminal = ratatui::try_init().inspect_err(|_| ratatui::restore()).map_err(unusable)?;
        let (sender, events) = mpsc::unbounded_channel();
        // The thread ends with the process: there is no way to interrupt the reading.
        thread::spawn(move || while event::read().is_ok_and(|event| sender.send(event).is_ok()) {});
        Ok(Screen { terminal, events, stop, hangup })
    }

    async fn input(&mut self) -> Input {
        tokio::select! {
            _ = self.stop.recv() => Input::End,
            () = self.hangup.recv() => Input::End,
            // Without a keyboard, only signals end the command.
            Some(event) = self.events.recv() => input(&event),
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _ = ratatui::try_restore();
        let _ = self.terminal.show_cursor();
    }
}

fn input(event: &Event) -> Input {
    match event {
        // In raw mode, Ctrl-C is a key and not a signal.
        Event::Key(KeyEvent { code: KeyCode::Char('c'), modifiers, .. })
            if modifiers.contains(KeyModifiers::CONTROL) =>
        {
            Input::End
        }
        Event::Key(key) if !key.is_press() => Input::Redraw,
        Event::Key(KeyEvent { code: KeyCode::Char('q') | KeyCode::Esc, .. }) => Input::End,
        Event::Key(key) => Input::Key(key.code),
        _ => Input::Redraw,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_end_the_command() {
        let press = |code, modifiers| input(&Event::Key(KeyEvent::new(code, modifiers)));
        assert!(matches!(press(KeyCode::Char('q'), KeyModifiers::NONE), Input::End));
        assert!(matches!(press(KeyCode::Esc, KeyModifiers::NONE), Input::End));
        assert!(matches!(press(KeyCode::Char('c'), KeyModifiers::CONTROL), Input::End));
        let plain = press(KeyCode::Char('c'), KeyModifiers::NONE);
        assert!(matches!(plain, Input::Key(KeyCode::Char('c'))));
        assert!(matches!(input(&Event::Resize(80, 24)), Input::Redraw));
    }
}
