//! Drives a headless Chromium through its DevTools protocol, over loopback.
//!
//! Invariants:
//! - The browser resolves no host names, and has a profile of its own that is removed afterwards.
//! - Its processes end when the [`Browser`] is dropped.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use kit::process::configured_or_installed;
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;
use tungstenite::{Message, WebSocket};

const DEADLINE: Duration = Duration::from_secs(120);

/// The program in `CORESTONE_TEST_CHROMIUM`, or else a Chromium on the `PATH`.
pub fn find_chromium() -> Option<PathBuf> {
    let names = ["chromium", "chromium-browser", "google-chrome"];
    configured_or_installed("CORESTONE_TEST_CHROMIUM", &names)
}

/// The browser's process group and profile.
struct Processes {
    child: Child,
    _profile: TempDir,
}

impl Drop for Processes {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
    }
}

/// A browser with one tab.
pub struct Browser {
    socket: WebSocket<TcpStream>,
    session: Option<Value>,
    last_id: u64,
    events: Vec<Value>,
    _processes: Processes,
}

impl Browser {
    pub fn start(program: &Path) -> Browser {
        let profile = tempfile::tempdir().expect("a directory for the profile");
        let mut child = Command::new(program)
            .args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run"])
            .args([
                "--disable-background-networking",
                "--disable-component-update",
                "--disable-sync",
            ])
            .args(["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND"])
            .args(["--disable-dev-shm-usage", "--remote-debugging-port=0"])
            // Chromium refuses to start its sandbox as root.
            .args(geteuid().is_root().then_some("--no-sandbox"))
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .arg("about:blank")
            .env("TMPDIR", profile.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {}: {error}", program.display()));
        let log = BufReader::new(child.stderr.take().expect("stderr is piped"));
        let processes = Processes { child, _profile: profile };

        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            log.lines().map_while(Result::ok).for_each(|it| drop(sender.send(it)))
        });
        let mut seen = String::new();
        let url = loop {
            let line = lines.recv_timeout(DEADLINE);
            let line = line.unwrap_or_else(|_| panic!("Chromium did not start:\n{seen}"));
            match line.strip_prefix("DevTools listening on ") {
                Some(url) => break url.to_owned(),
                None => seen += &(line + "\n"),
            }
        };
        let address = url.split('/').nth(2).expect("the URL has an address");
        let stream = TcpStream::connect(address).expect("Chromium accepts a connection");
        stream.set_read_timeout(Some(DEADLINE)).expect("the timeout is valid");
        let (socket, _) = tungstenite::client(&url, stream).expect("Chromium speaks WebSocket");

        let mut browser = Browser {
            socket,
            session: None,
            last_id: 0,
            events: Vec::new(),
            _processes: processes,
        };
        let tab = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": tab["targetId"], "flatten": true });
        browser.session = Some(browser.call("Target.attachToTarget", attach)["sessionId"].take());
        for domain in ["Page", "Network", "Log", "Runtime"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser
    }

    /// Calls a method of the protocol and returns its result.
    pub fn call(&mut self, method: &str, parameters: Value) -> Value {
        self.last_id += 1;
        let mut request = json!({ "id": self.last_id, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            request["sessionId"] = session.clone();
        }
        self.socket.send(Message::text(request.to_string())).expect("Chromium takes a request");
        loop {
            let mut message = self.receive();
            if message["id"] == self.last_id {
                assert!(message["error"].is_null(), "{method} failed: {message}");
                return message["result"].take();
            }
        }
    }

    /// Opens `url` and waits until it has loaded.
    pub fn open(&mut self, url: &str) {
        self.call("Page.setLifecycleEventsEnabled", json!({ "enabled": true }));
        let navigation = self.call("Page.navigate", json!({ "url": url }));
        assert!(navigation["errorText"].is_null(), "cannot open {url}: {navigation}");
        let is_load = |it: &Value| it["name"] == "load" && it["loaderId"] == navigation["loaderId"];
        while !self.events("Page.lifecycleEvent").any(is_load) {
            self.receive();
        }
    }

    /// The value of a JavaScript expression in the page.
    pub fn evaluate(&mut self, expression: &str) -> Value {
        let parameters = json!({ "expression": expression, "returnByValue": true });
        let mut result = self.call("Runtime.evaluate", parameters);
        assert!(result["exceptionDetails"].is_null(), "the script failed: {result}");
        result["result"]["value"].take()
    }

    /// The parameters of every event of one kind so far.
    pub fn events(&self, method: &str) -> impl Iterator<Item = &Value> {
        self.events.iter().filter(move |it| it["method"] == method).map(|it| &it["params"])
    }

    fn receive(&mut self) -> Value {
        let message = self.socket.read().expect("Chromium responds");
        let message: Value = serde_json::from_slice(&message.into_data()).expect("it sends JSON");
        if message["method"].is_string() {
            self.events.push(message.clone());
        }
        message
    }
}
