//! A real Chromium, driven by the protocol of WebDriver.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;

use cfgserver_test_support::{Lab, Process, SOON, has_program, wait_until};
use serde_json::{Value as Json, json};

/// A name of the loopback address. Unlike there, a page at this name is no secure context for the browser.
pub(super) const REMOTE_NAME: &str = "nodes.test";

/// A browser with one tab. It ends with the test.
pub(super) struct Browser {
    port: u16,
    /// The path of the session.
    session: String,
    _driver: Process,
}

impl Browser {
    /// A browser, or `None` after saying why there is none here.
    pub(super) fn open(lab: &Lab) -> Option<Self> {
        if !["chromium", "chromedriver"].into_iter().all(has_program) {
            return None;
        }
        let port = lab.port();
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={port}"));
        let mut browser = Self {
            port,
            session: String::new(),
            _driver: Process::start(&mut command, &lab.folder().join("chromedriver.log")),
        };
        wait_until("the driver of the browser listens", SOON, || TcpStream::connect(("127.0.0.1", port)).is_ok());
        let mut arguments: Vec<String> = [
            "--headless",
            "--disable-gpu",
            "--disable-quic",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--no-proxy-server",
        ]
        .map(str::to_owned)
        .into();
        arguments.push(format!("--host-resolver-rules=MAP {REMOTE_NAME} 127.0.0.1"));
        let profile = lab.folder().join("browser");
        arguments.push(format!("--user-data-dir={}", profile.display()));
        if rustix::process::geteuid().is_root() {
            // Its sandbox does not work for root.
            arguments.push("--no-sandbox".to_owned());
        }
        let options = json!({"binary": program("chromium"), "args": arguments});
        let wanted = json!({"capabilities": {"alwaysMatch": {"goog:chromeOptions": options}}});
        let created = browser.send("POST", "/session", &wanted);
        browser.session = format!("/session/{}", created["sessionId"].as_str().unwrap());
        Some(browser)
    }

    pub(super) fn visit(&self, url: &str) {
        self.call("/url", &json!({ "url": url }));
    }

    /// One step back.
    pub(super) fn back(&self) {
        self.call("/back", &json!({}));
    }

    /// What a script returns.
    pub(super) fn run(&self, script: &str) -> Json {
        self.call("/execute/sync", &json!({"script": script, "args": []}))
    }

    /// The text that a reader sees.
    pub(super) fn text(&self) -> String {
        let text = self.run("return document.body.innerText");
        text.as_str().unwrap_or_default().to_owned()
    }

    /// The texts of the visible elements that a selector finds.
    pub(super) fn texts(&self, selector: &str) -> Vec<String> {
        let all = format!("[...document.querySelectorAll({})]", json!(selector));
        let texts =
            self.run(&format!("return {all}.filter((one) => one.checkVisibility()).map((one) => one.innerText)"));
        serde_json::from_value(texts).unwrap()
    }

    /// Goes to a view of the page, such as `host/10.0.0.1`.
    pub(super) fn show(&self, view: &str) {
        self.run(&format!("location.hash = {}", json!(view)));
    }

    /// Waits until the page shows a text.
    #[track_caller]
    pub(super) fn wait_for(&self, text: &str) {
        self.wait_for_all(&[text]);
    }

    /// Waits until the page shows all these texts at once.
    #[track_caller]
    pub(super) fn wait_for_all(&self, texts: &[&str]) {
        let mut shown = String::new();
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_until(&format!("the page shows {texts:?}"), SOON, || {
                shown = self.text();
                texts.iter().all(|text| shown.contains(text))
            });
        }));
        assert!(outcome.is_ok(), "the page shows, instead of {texts:?}:\n{shown}");
    }

    /// Clicks on the link with exactly this text.
    #[track_caller]
    pub(super) fn follow(&self, text: &str) {
        let script = format!(
            "const link = [...document.links].find((link) => link.textContent === {}); link?.click(); return Boolean(link)",
            json!(text)
        );
        assert_eq!(self.run(&script), true, "no link {text}:\n{}", self.text());
    }

    /// The size of what is shown, in pixels of CSS.
    pub(super) fn resize(&self, width: u32, height: u32) {
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600});
        self.command("Emulation.setDeviceMetricsOverride", &size);
    }

    /// A command of the browser's own protocol.
    pub(super) fn command(&self, name: &str, params: &Json) -> Json {
        self.call("/goog/cdp/execute", &json!({"cmd": name, "params": params}))
    }

    /// Runs a script in each page that is visited from now on, before its own.
    pub(super) fn prepare(&self, script: &str) {
        self.command("Page.addScriptToEvaluateOnNewDocument", &json!({ "source": script }));
    }

    /// Events of the mouse in the middle of the element that an expression gives.
    pub(super) fn mouse(&self, element: &str, kinds: &[&str]) {
        let middle = format!(
            "const {{ x, y, width, height }} = ({element}).getBoundingClientRect(); return [x + width / 2, y + height / 2]"
        );
        let at = self.run(&middle);
        for kind in kinds {
            let button = if *kind == "mouseMoved" { "none" } else { "left" };
            let event = json!({"type": kind, "x": at[0], "y": at[1], "button": button, "clickCount": 1});
            self.command("Input.dispatchMouseEvent", &event);
        }
    }

    /// Types a key: a letter, or one of the codes of WebDriver.
    pub(super) fn press(&self, key: &str) {
        let presses = ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key}));
        self.call("/actions", &json!({"actions": [{"type": "key", "id": "keys", "actions": presses}]}));
    }

    /// Waits until an expression is true.
    #[track_caller]
    pub(super) fn wait_true(&self, expression: &str) {
        wait_until(expression, SOON, || self.run(&format!("return Boolean({expression})")) == true);
    }

    fn call(&self, path: &str, body: &Json) -> Json {
        self.send("POST", &format!("{}{path}", self.session), body)
    }

    #[track_caller]
    fn send(&self, method: &str, path: &str, body: &Json) -> Json {
        let mut reply = self.try_send(method, path, body).unwrap();
        assert!(reply["value"]["error"].is_null(), "{method} {path}: {reply}");
        reply["value"].take()
    }

    fn try_send(&self, method: &str, path: &str, body: &Json) -> io::Result<Json> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(SOON))?;
        let body = body.to_string();
        write!(
            stream,
            "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1:{}\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            self.port,
            body.len()
        )?;
        // The driver leaves the connection open.
        let (mut reader, mut length) = (BufReader::new(stream), 0);
        loop {
            let mut line = String::new();
            reader.read_line(&mut line)?;
            match line.trim_end().to_ascii_lowercase().split_once(':') {
                Some(("content-length", value)) => length = value.trim().parse().map_err(io::Error::other)?,
                Some(_) => {}
                None if line.trim_end().is_empty() => break,
                None => {}
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body)?;
        serde_json::from_slice(&body).map_err(io::Error::other)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Without its driver, the browser would go on.
        if !self.session.is_empty() {
            _ = self.try_send("DELETE", &self.session, &json!({}));
        }
    }
}

/// The path of a program.
fn program(name: &str) -> String {
    let found = Command::new("sh").args(["-c", "command -v \"$0\"", name]).output();
    String::from_utf8(found.unwrap().stdout).unwrap().trim().to_owned()
}
