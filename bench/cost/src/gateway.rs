//! The minimum of HTTP/1.1 and JSON that a simulated client of the gateway needs. It reads the responses
//! line by line, because each status and each message of a stream ends a line.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::client::Received;

#[derive(Default)]
pub(crate) struct Gateway {
    output: Vec<u8>,
    /// The beginning of the next line.
    received: String,
    is_watching: bool,
}

impl Gateway {
    pub fn take_output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    pub fn get(&mut self, key: &[u8]) {
        self.post("kv/range", &format!(r#"{{"key":"{}"}}"#, STANDARD.encode(key)));
    }

    pub fn watch(&mut self, key: &[u8], range_end: &[u8]) {
        let [key, end] = [key, range_end].map(|it| STANDARD.encode(it));
        self.post(
            "watch",
            &format!(r#"{{"create_request":{{"key":"{key}","range_end":"{end}"}}}}"#),
        );
        self.is_watching = true;
    }

    fn post(&mut self, route: &str, body: &str) {
        let size = body.len();
        let head =
            format!("POST /v3/{route} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {size}");
        self.output.extend_from_slice(format!("{head}\r\n\r\n{body}").as_bytes());
    }

    pub fn feed(&mut self, bytes: &[u8], on_received: &mut impl FnMut(Received)) {
        self.received.push_str(str::from_utf8(bytes).expect("the responses are ASCII"));
        let Some(end) = self.received.rfind('\n') else { return };
        for line in self.received[..end].lines() {
            if let Some((_, events)) = line.split_once(r#""events":"#) {
                on_received(Received::Events(events.matches('{').count() as u64 / 2));
            } else if let Some((_, status)) = line.split_once("HTTP/1.1 ") {
                assert!(status.starts_with("200"), "a call was refused: {status}");
                if !self.is_watching {
                    on_received(Received::Response);
                }
            } else if line.contains(r#""created":true"#) {
                on_received(Received::Response);
            }
        }
        self.received.drain(..=end);
    }
}
