//! A headless Chromium, driven with the WebDriver protocol.

use std::{
    env,
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream},
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Instant,
};

use serde_json::{Value, json};

use crate::{
    http::HttpAnswer,
    process::Process,
    wait::{POLL_INTERVAL, WAIT_MAX},
};

const STARTS_MAX: usize = 10;

/// A browser with one page. It ends when it is dropped.
#[derive(Debug)]
pub struct Browser {
    _driver: Process,
    port: u16,
    session: String,
}

impl Browser {
    /// Starts a browser with a window of this width. Returns `None` if Chromium or its driver is
    /// not installed.
    ///
    /// # Panics
    /// If they do not start.
    pub fn start(width: u32) -> Option<Browser> {
        Browser::start_with(width, None)
    }

    /// Like [`Browser::start`], with the certificates of the NSS database in `home/.pki/nssdb`. The
    /// browser shows a client certificate without asking.
    ///
    /// # Panics
    /// If it does not start.
    pub fn start_with_certificates(width: u32, home: &Path) -> Option<Browser> {
        Browser::start_with(width, Some(home))
    }

    fn start_with(width: u32, home: Option<&Path>) -> Option<Browser> {
        let driver = find("chromedriver")?;
        let chromium = find("chromium").or_else(|| find("google-chrome"))?;
        // The driver takes a free port of IPv6, and ends if that port of IPv4 is in use.
        let started = (0..STARTS_MAX).find_map(|_| {
            let mut command = Command::new(&driver);
            command.arg("--port=0").envs(home.map(|home| ("HOME", home)));
            let mut driver = Process::start(&mut command);
            let line = driver.wait_unless_ended("started successfully on port")?;
            Some((driver, line))
        });
        let (driver, line) = started.expect("chromedriver ends at each start");
        let digits = line.trim_end_matches('.').rsplit(' ').next();
        let port = digits.and_then(|digits| digits.parse().ok()).expect("the port");
        let mut arguments = vec![
            "--headless".to_owned(),
            "--disable-gpu".into(),
            "--disable-quic".into(),
            "--no-first-run".into(),
            "--disable-background-networking".into(),
            "--disable-component-update".into(),
            "--disable-sync".into(),
        ];
        // Chromium does not start as root with its sandbox.
        let user = Command::new("id").arg("-u").output().expect("the user's id");
        if user.stdout.trim_ascii() == b"0" {
            arguments.push("--no-sandbox".into());
        }
        let any_certificate = json!({"https://127.0.0.1:*,*": {"setting": {"filters": [{}]}}});
        let preferences =
            json!({"profile.content_settings.exceptions.auto_select_certificate": any_certificate});
        let mut browser = Browser { _driver: driver, port, session: String::new() };
        let started = browser.call(
            "POST",
            "/session",
            &json!({"capabilities": {"alwaysMatch": {
                "goog:chromeOptions": {"binary": chromium, "args": arguments, "prefs": preferences},
                "goog:loggingPrefs": {"browser": "ALL"},
            }}}),
        );
        browser.session = format!("/session/{}", started["sessionId"].as_str().expect("a session"));
        browser.resize(width);
        Some(browser)
    }

    /// Opens a page.
    ///
    /// # Panics
    /// If that fails.
    pub fn open(&self, url: &str) {
        self.post("/url", &json!({"url": url}));
    }

    /// Gives the page another width.
    ///
    /// # Panics
    /// If that fails.
    pub fn resize(&self, width: u32) {
        let size = json!({"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false});
        self.develop("Emulation.setDeviceMetricsOverride", &size);
    }

    /// Makes the page dark or light.
    ///
    /// # Panics
    /// If that fails.
    pub fn set_dark(&self, is_dark: bool) {
        let value = if is_dark { "dark" } else { "light" };
        let scheme = json!({"features": [{"name": "prefers-color-scheme", "value": value}]});
        self.develop("Emulation.setEmulatedMedia", &scheme);
    }

    /// Lets the browser store downloads in this folder.
    ///
    /// # Panics
    /// If that fails.
    pub fn download_to(&self, folder: &Path) {
        let behaviour = json!({"behavior": "allow", "downloadPath": folder});
        self.develop("Browser.setDownloadBehavior", &behaviour);
    }

    /// Runs the body of a function in the page. Waits for its result if that is a promise.
    ///
    /// # Panics
    /// If the script fails.
    pub fn run(&self, script: &str) -> Value {
        self.post("/execute/sync", &json!({"script": script, "args": []}))
    }

    /// Waits until the page shows `text`, and returns all that it shows.
    ///
    /// # Panics
    /// After [`WAIT_MAX`].
    pub fn until_shown(&self, text: &str) -> String {
        self.until(text, |shown| shown.contains(text))
    }

    /// Waits until the text of the page passes `check`, and returns it.
    ///
    /// # Panics
    /// After [`WAIT_MAX`]. `what` describes the condition in the message.
    pub fn until(&self, what: &str, check: impl Fn(&str) -> bool) -> String {
        let give_up = Instant::now() + WAIT_MAX;
        loop {
            let shown = self.run("return document.body.innerText");
            let shown = shown.as_str().unwrap_or_default();
            if check(shown) {
                return shown.to_owned();
            }
            assert!(Instant::now() < give_up, "the page does not show {what:?}, but:\n{shown}");
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Clicks with the mouse on the button or link with this text or label, once there is one.
    ///
    /// # Panics
    /// If there is none after [`WAIT_MAX`], or if something hides it.
    pub fn click(&self, name: &str) {
        let script = format!(
            "const name = {}; return [...document.querySelectorAll('button, a, label, summary')].find(
                 (each) => (each.ariaLabel ?? each.innerText).trim() === name)",
            json!(name)
        );
        let give_up = Instant::now() + WAIT_MAX;
        loop {
            if let Value::Object(element) = self.run(&script) {
                let id = element.values().next().and_then(Value::as_str).expect("an element");
                self.post(&format!("/element/{id}/click"), &json!({}));
                return;
            }
            assert!(
                Instant::now() < give_up,
                "there is no {name:?} in:\n{}",
                self.until("", |_| true)
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Waits for a field that matches this CSS selector, focuses it and selects its text.
    ///
    /// # Panics
    /// If there is none after [`WAIT_MAX`].
    pub fn select(&self, selector: &str) {
        let script = format!(
            "const field = document.querySelector({}); field?.select(); return Boolean(field)",
            json!(selector)
        );
        self.until(selector, |_| self.run(&script) == true);
    }

    /// Presses keys, one after the other. See [`keys`].
    ///
    /// # Panics
    /// If that fails.
    pub fn press(&self, keys: &str) {
        let press = |key: char| {
            [json!({"type": "keyDown", "value": key}), json!({"type": "keyUp", "value": key})]
        };
        let actions: Vec<Value> = keys.chars().flat_map(press).collect();
        let keyboard = json!({"type": "key", "id": "keyboard", "actions": actions});
        self.post("/actions", &json!({"actions": [keyboard]}));
    }

    /// The errors that the browser has logged since the last call.
    ///
    /// # Panics
    /// If that fails.
    pub fn errors(&self) -> Vec<String> {
        let log = self.post("/se/log", &json!({"type": "browser"}));
        let errors =
            log.as_array().into_iter().flatten().filter(|entry| entry["level"] == "SEVERE");
        errors.map(|entry| entry["message"].to_string()).collect()
    }

    fn develop(&self, command: &str, parameters: &Value) {
        self.post("/goog/cdp/execute", &json!({"cmd": command, "params": parameters}));
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        self.call("POST", &format!("{}{path}", self.session), body)
    }

    fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let answer = self.exchange(method, path, body).expect("the driver answers");
        let mut body = answer.json();
        let is_ok = answer.status == 200;
        assert!(is_ok, "{path}: {}", body["value"]["message"].as_str().unwrap_or_default());
        body["value"].take()
    }

    fn exchange(&self, method: &str, path: &str, body: &Value) -> io::Result<HttpAnswer> {
        let body = body.to_string();
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        stream.set_read_timeout(Some(WAIT_MAX))?;
        let length = body.len();
        let head =
            format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}");
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
        // Not to the end of the stream: the browser inherits it from the driver and keeps it open.
        let (mut answer, mut part) = (Vec::new(), [0; 64 * 1024]);
        loop {
            if let Some(answer) = HttpAnswer::parse(&answer) {
                return Ok(answer);
            }
            match stream.read(&mut part) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(length) => answer.extend_from_slice(&part[..length]),
                // A pause of this process interrupts a read that has a time limit.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The driver ends the browser. If it has crashed, nothing is left to do.
        let _ = self.exchange("DELETE", &self.session, &json!({}));
    }
}

/// Keys without a character, for [`Browser::press`].
pub mod keys {
    /// The tabulator.
    pub const TAB: &str = "\u{e004}";
    /// Enter.
    pub const ENTER: &str = "\u{e007}";
}

/// The path of a program that is installed.
fn find(program: &str) -> Option<PathBuf> {
    let folders = env::var_os("PATH")?;
    let mut paths = env::split_paths(&folders).map(|folder| folder.join(program));
    paths.find(|path: &PathBuf| Path::is_file(path))
}
