//! Logs connections that failed TLS or certificate checks, at a limited rate. It uses etcd's
//! wording where etcd has an equivalent message.

use rustls::{AlertDescription, CertificateError, Error};
use serde_json::json;
use shard::input::ListenerKind;
use shard::log_limiter::LogLimiter;

use super::address_check::Check;
use super::mismatch::Mismatch;
use super::remote::Remote;
use crate::base::log::Logger;

/// A connection that was closed because of a TLS error.
#[derive(Debug)]
pub struct TlsFailure {
    /// The listener that accepted it, or `None` if this member dialed.
    pub listener: Option<ListenerKind>,
    /// The remote address.
    pub remote: Remote,
    /// What went wrong.
    pub cause: Cause,
}

/// Why TLS failed on a connection.
#[derive(Debug)]
pub enum Cause {
    /// Only one end uses TLS.
    Mismatch(Mismatch),
    /// The handshake or a later record failed.
    Error(Error),
}

/// A rate-limited log of rejected connections.
#[derive(Debug, Default)]
pub struct RejectionLog {
    budget: LogLimiter,
}

impl RejectionLog {
    /// Logs a TLS failure, unless the rate limit is exceeded.
    pub fn log_tls_failure(&mut self, failure: &TlsFailure, now_us: u64, logger: &Logger) {
        let Some(left_out) = self.budget.take(now_us) else { return };
        let message = match failure.listener {
            Some(ListenerKind::Peer) => "rejected connection on peer endpoint",
            Some(_) => "rejected connection on client endpoint",
            None if matches!(failure.cause, Cause::Mismatch(_)) => {
                "a peer's URL and its port disagree about TLS"
            }
            None => {
                "TLS failed on a connection to a peer; check both members' peer certificates \
                 and CAs"
            }
        };
        let is_dialed = failure.listener.is_none();
        let mut fields = vec![("remote-addr", json!(failure.remote.to_string()))];
        match &failure.cause {
            Cause::Mismatch(mismatch) => fields.extend([
                ("error", json!(mismatch.to_string())),
                ("remedy", json!(mismatch.remedy(is_dialed))),
            ]),
            Cause::Error(error) => fields.push(("error", json!(error_text(error)))),
        }
        if 0 < left_out {
            fields.push(("left-out", json!(left_out)));
        }
        logger.warn(message, &fields);
    }

    /// Logs that a peer's certificate does not match its address, unless the rate limit is
    /// exceeded.
    pub fn log_mismatch(&mut self, check: &Check, reason: &str, now_us: u64, logger: &Logger) {
        let Some(left_out) = self.budget.take(now_us) else { return };
        let message = "rejected connection on peer endpoint";
        let remedy =
            "add the peer's address to its certificate, or set --peer-skip-client-san-verification";
        let mut fields = vec![
            ("remote-addr", json!(check.source.to_string())),
            ("error", json!(reason)),
            ("remedy", json!(remedy)),
        ];
        if 0 < left_out {
            fields.push(("left-out", json!(left_out)));
        }
        logger.warn(message, &fields);
    }
}

/// Describes the error in etcd's words where possible, because operators search for those.
fn error_text(error: &Error) -> String {
    let alert = match error {
        Error::InvalidCertificate(CertificateError::Other(error)) => return error.to_string(),
        Error::AlertReceived(alert) => alert,
        error => return error.to_string(),
    };
    let description = match alert {
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::UnknownCA => "unknown certificate authority",
        _ => return error.to_string(),
    };
    format!("remote error: tls: {description}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failures_are_rate_limited() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap().to_owned();
        let logger = Logger::start("info", true, &[path]).unwrap();
        let mut rejections = RejectionLog::default();
        let failure = TlsFailure {
            listener: Some(ListenerKind::Peer),
            remote: Remote::Tcp(([127, 0, 0, 1], 1).into()),
            cause: Cause::Error(Error::AlertReceived(AlertDescription::BadCertificate)),
        };
        (0..15).for_each(|_| rejections.log_tls_failure(&failure, 1_900_000, &logger));
        rejections.log_tls_failure(&failure, 2_000_000, &logger);
        logger.flush();
        let text = std::fs::read_to_string(file.path()).unwrap();
        let lines: Vec<_> = text.lines().collect();
        assert_eq!(lines.len(), 11);
        assert!(lines[0].contains("rejected connection on peer endpoint"), "{text}");
        assert!(lines[0].contains(r#""remote-addr":"127.0.0.1:1""#), "{text}");
        assert!(lines[0].contains(r#""error":"remote error: tls: bad certificate""#), "{text}");
        assert!(!lines[9].contains("left-out") && lines[10].contains(r#""left-out":5"#), "{text}");
    }
}
