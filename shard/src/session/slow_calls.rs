//! Logs slow unary calls, at a limited rate. The line matches etcd's "request stats" warning, and
//! `--warning-unary-request-duration` sets the threshold.

use net::etcd::method::{Kind, Method};
use serde_json::json;

use super::method::properties;
use crate::effect::Effects;
use crate::log_limiter::LogLimiter;

/// A core's slow calls that have not been logged yet.
#[derive(Debug, Default)]
pub(crate) struct SlowCalls {
    limiter: LogLimiter,
    /// The fields of each pending log line.
    pending: Vec<Vec<(&'static str, serde_json::Value)>>,
}

impl SlowCalls {
    /// Whether no line is pending.
    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Queues a log line for a call that exceeded the threshold.
    #[cold]
    #[inline(never)]
    pub fn on_end(&mut self, method: Method, code: u32, spent_us: u64, now_us: u64) {
        if properties(method).may_block || method.kind() != Kind::Unary {
            return;
        }
        let Some(suppressed) = self.limiter.take(now_us) else { return };
        let spent = format!("{}.{:03}ms", spent_us / 1000, spent_us % 1000);
        let mut fields = vec![
            ("time spent", json!(spent)),
            ("response type", json!(method.path())),
            ("code", json!(code)),
        ];
        if 0 < suppressed {
            fields.push(("left-out", json!(suppressed)));
        }
        self.pending.push(fields);
    }

    /// Emits the pending lines.
    #[cold]
    #[inline(never)]
    pub fn flush(&mut self, fx: &mut Effects) {
        for fields in self.pending.drain(..) {
            fx.warn("request stats", fields);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unary_calls_that_should_not_block_are_logged() {
        let mut calls = SlowCalls::default();
        for method in [Method::Put, Method::Lock, Method::Watch] {
            calls.on_end(method, 0, 300_020, 20_000_000);
        }
        assert_eq!(calls.pending.len(), 1);
        assert_eq!(calls.pending[0][0], ("time spent", json!("300.020ms")));
        assert_eq!(calls.pending[0][1].1, "/etcdserverpb.KV/Put");
    }
}
