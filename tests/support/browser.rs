//! A headless Chromium, controlled through the pipe of its DevTools protocol.
//!
//! `HIVE_TEST_BROWSER` names another program than the one in `PATH`. If `HIVE_SCREENSHOTS` names a
//! directory, screenshots are saved there.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::files::{TempDir, temp_dir};
use crate::prerequisites::skip;
use crate::process::ChildGuard;
use crate::wait;
use crate::wait::TIMEOUT;

/// The limit for one call. It is long because the first call includes the start of the browser.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(30);
const BROWSER_NAMES: [&str; 3] = ["chromium-headless-shell", "google-chrome", "chromium"];
/// Chromium expects the pipe on descriptors 3 and 4, so a shell moves it there.
const LAUNCH_SCRIPT: &str = r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#;

/// A browser with one page.
pub struct Browser {
    child: ChildGuard,
    input: Option<ChildStdin>,
    messages: Receiver<Value>,
    session: Option<String>,
    calls: u64,
    _profile: TempDir,
    errors: Vec<String>,
}

impl Browser {
    /// Returns `None` if the test is skipped because there is no browser.
    pub fn start() -> Option<Browser> {
        let program = find_browser()?;
        let profile = temp_dir();
        let mut command = Command::new("sh");
        command
            .args(["-c", LAUNCH_SCRIPT])
            .arg(&program)
            .args(["--headless", "--remote-debugging-pipe", "--disable-gpu"])
            // The browser must not contact anything outside this machine.
            .args(["--no-first-run", "--disable-background-networking"])
            // `/dev/shm` is too small in containers.
            .arg("--disable-dev-shm-usage")
            // Chromium's sandbox does not start as root.
            .args(rustix::process::geteuid().is_root().then_some("--no-sandbox"))
            .arg(format!("--user-data-dir={}", profile.display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = ChildGuard::spawn(&mut command);
        let messages = spawn_reader(child.stdout.take().expect("the stream is piped"));
        let input = child.stdin.take();
        let (session, errors) = (None, Vec::new());
        let mut browser =
            Browser { child, input, messages, session, calls: 0, _profile: profile, errors };
        let target = browser.call("Target.createTarget", json!({"url": "about:blank"}));
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        let attached = browser.call("Target.attachToTarget", attach);
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        for domain in ["Page.enable", "Runtime.enable", "Log.enable"] {
            browser.call(domain, json!({}));
        }
        Some(browser)
    }

    pub fn open(&mut self, url: &str) {
        let navigation = self.call("Page.navigate", json!({"url": url}));
        assert!(navigation.get("errorText").is_none(), "{url}: {navigation}");
    }

    /// Sets the size of the viewport and the colour scheme, `light` or `dark`.
    pub fn set_screen(&mut self, width: u32, height: u32, scheme: &str) {
        let mobile = width < 600;
        let size =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": mobile});
        self.call("Emulation.setDeviceMetricsOverride", size);
        let scheme = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.call("Emulation.setEmulatedMedia", scheme);
    }

    /// Evaluates JavaScript and returns its value. Panics if it throws.
    pub fn eval(&mut self, expression: &str) -> Value {
        let request =
            json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let mut response = self.call("Runtime.evaluate", request);
        assert!(response.get("exceptionDetails").is_none(), "{expression}: {response}");
        response["result"]["value"].take()
    }

    /// The text of the first element that matches, or an empty string.
    pub fn text(&mut self, selector: &str) -> String {
        let expression = format!("document.querySelector({selector:?})?.innerText ?? ''");
        self.eval(&expression).as_str().unwrap_or_default().to_owned()
    }

    /// Waits until a JavaScript expression is true. A failure shows the text of the page.
    #[track_caller]
    pub fn wait_until(&mut self, expression: &str) {
        // The expression throws while the page is still loading.
        let guarded =
            format!("(() => {{ try {{ return {expression} }} catch {{ return false }} }})()");
        if let Err(message) = wait::try_within(expression, TIMEOUT, || self.eval(&guarded) == true)
        {
            panic!("{message}\n{}\n{:?}", self.text("body"), self.errors);
        }
    }

    /// Presses and releases a key.
    pub fn press_key(&mut self, key: &str) {
        for kind in ["keyDown", "keyUp"] {
            self.call("Input.dispatchKeyEvent", json!({"type": kind, "key": key, "code": key}));
        }
    }

    /// Saves a picture of the whole page, if `HIVE_SCREENSHOTS` is set.
    pub fn screenshot(&mut self, name: &str) {
        let Some(dir) = std::env::var_os("HIVE_SCREENSHOTS") else { return };
        let metrics = self.call("Page.getLayoutMetrics", json!({}));
        let size = &metrics["cssContentSize"];
        let clip =
            json!({"x": 0, "y": 0, "width": size["width"], "height": size["height"], "scale": 1});
        let params = json!({"format": "png", "captureBeyondViewport": true, "clip": clip});
        let screenshot = self.call("Page.captureScreenshot", params);
        let file = Path::new(&dir).join(format!("{name}.png"));
        let mut decode = Command::new("base64")
            .arg("-d")
            .stdin(Stdio::piped())
            .stdout(std::fs::File::create(&file).expect("a file"))
            .spawn()
            .expect("base64");
        let data = screenshot["data"].as_str().expect("a picture");
        decode
            .stdin
            .take()
            .expect("the stream is piped")
            .write_all(data.as_bytes())
            .expect("base64 reads");
        assert!(decode.wait().expect("base64 ends").success());
    }

    /// Exceptions, violations of the content security policy, and other errors in the console.
    /// Failed network requests are left out, because tests kill the server.
    pub fn errors(&mut self) -> &[String] {
        // The reply to a call arrives after all earlier events, so they are recorded by then.
        self.eval("0");
        &self.errors
    }

    fn call(&mut self, method: &str, params: Value) -> Value {
        self.calls += 1;
        let id = self.calls;
        let mut request = json!({"id": id, "method": method, "params": params});
        if let Some(session) = &self.session {
            request["sessionId"] = json!(session);
        }
        let input = self.input.as_mut().expect("the browser runs");
        input.write_all(format!("{request}\0").as_bytes()).expect("the browser reads");
        let deadline = Instant::now() + BROWSER_TIMEOUT;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let message = self.messages.recv_timeout(remaining);
            let mut message =
                message.unwrap_or_else(|error| panic!("{method}: no answer: {error}"));
            if message["id"] == id {
                assert!(message.get("error").is_none(), "{method}: {message}");
                return message["result"].take();
            }
            self.record_error(&message);
        }
    }

    fn record_error(&mut self, message: &Value) {
        let is_error = match message["method"].as_str() {
            Some("Runtime.exceptionThrown") => true,
            Some("Runtime.consoleAPICalled") => message["params"]["type"] == "error",
            Some("Log.entryAdded") => message["params"]["entry"]["source"] != "network",
            _ => false,
        };
        if is_error {
            self.errors.push(message["params"].to_string());
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Chromium ends its child processes only if it exits by itself, which it does when the pipe
        // closes.
        drop(self.input.take());
        let exited = || self.child.has_exited();
        let _ = wait::try_within("the browser exits", Duration::from_secs(5), exited);
    }
}

fn find_browser() -> Option<PathBuf> {
    if let Some(path) = std::env::var_os("HIVE_TEST_BROWSER") {
        return Some(path.into());
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let candidates =
        std::env::split_paths(&path).flat_map(|dir| BROWSER_NAMES.map(|name| dir.join(name)));
    let found = candidates.into_iter().find(|file| file.is_file());
    if found.is_none() {
        skip("there is no browser: run deploy/local/install browser");
    }
    found
}

/// Reads the browser's messages, each of which ends with a zero byte, on a thread.
fn spawn_reader(output: ChildStdout) -> Receiver<Value> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut output = BufReader::new(output);
        let mut message = Vec::new();
        while output.read_until(0, &mut message).is_ok_and(|read| read > 0) {
            message.pop();
            let Ok(value) = serde_json::from_slice(&message) else { break };
            if sender.send(value).is_err() {
                break;
            }
            message.clear();
        }
        // The remaining output is read too. Otherwise a browser that keeps writing would block on
        // the full pipe.
        let _ = output.read_to_end(&mut message);
    });
    receiver
}
