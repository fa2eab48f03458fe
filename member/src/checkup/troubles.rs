//! Puts what a checkup has found into words, for the log and for `cluster check`.
//!
//! Invariant: a trouble is logged when it begins, once a day while it lasts, and when it ends.

use std::collections::BTreeMap;

use net::etcd::proto::corestonepb::Finding;
use serde_json::json;
use shard::checkup::Peer;

use crate::base::config_error::ConfigError;
use crate::base::log::Logger;
use crate::tls::{Dated, Diagnosis, Kind, date};

/// Clocks that are synchronized at all differ by far less.
const CLOCK_OFFSET_S_MAX: f64 = 1.0;
const REPEAT_S: u64 = 24 * 3600;
/// A summary is one message, and a CA file may have any number of certificates.
const FINDINGS_MAX: usize = 32;
const FINDING_CHARACTERS_MAX: usize = 2048;

/// One thing that is wrong.
#[derive(Debug)]
pub(super) struct Trouble {
    /// The log's message.
    message: &'static str,
    /// What it concerns. With the message, this identifies it from one checkup to the next.
    about: String,
    cause: String,
    remedy: &'static str,
    prevents_restart: bool,
    peer: u64,
}

impl Trouble {
    fn new(message: &'static str, about: String, cause: String, remedy: &'static str) -> Trouble {
        Trouble { message, about, cause, remedy, prevents_restart: false, peer: 0 }
    }

    pub fn of_renewal(flag: &str, error: &ConfigError) -> Trouble {
        let cause = format!("the certificate of --{flag} cannot be renewed: {error}");
        let remedy = "make the data directory writable, or free space on its disk";
        Trouble::new("cannot renew the generated certificate", format!("--{flag}"), cause, remedy)
    }

    pub fn of_file(flag: &str, error: &str) -> Trouble {
        let message = "a TLS file is unusable, so the next start would fail";
        let cause = format!("it would not start with its present --{flag}: {error}");
        let trouble = Trouble::new(message, format!("--{flag}"), cause, "correct the file");
        Trouble { prevents_restart: true, ..trouble }
    }

    pub fn of_dates(certificate: &Dated, now_s: i64) -> Option<Trouble> {
        let Dated { flag, kind, subject, not_before_s, not_after_s, is_due, dependent } =
            certificate;
        let (message, verb, time_s) = if *not_after_s < now_s {
            ("a certificate has expired", "expired at", not_after_s)
        } else if now_s < *not_before_s && *kind != Kind::Authority {
            ("a certificate is not valid yet", "is not valid before", not_before_s)
        } else if *is_due {
            ("a certificate expires soon", "expires at", not_after_s)
        } else {
            return None;
        };
        let about = format!("the {} {subject:?} in --{flag}", kind.name());
        let needed = dependent.as_ref().map(|it| format!(", and {it:?} depends on it"));
        let cause = format!("{about} {verb} {}{}", date(*time_s), needed.unwrap_or_default());
        let remedy = match kind {
            _ if now_s < *not_before_s => "check this host's clock, or replace the file",
            Kind::Authority => {
                "add its successor to the file, replace the certificates that it has issued, and \
                 then remove it; no restart is needed"
            }
            Kind::Certificate | Kind::Intermediate => "replace the file; no restart is needed",
        };
        Some(Trouble::new(message, about, cause, remedy))
    }

    pub fn of_refusal(peer: &Peer, Diagnosis { cause, remedy }: &Diagnosis) -> Trouble {
        let message =
            "TLS fails on a new connection to a peer; restart no member until that is corrected";
        let cause = format!("it cannot connect to {} again: {cause}", name_of(peer));
        let trouble = Trouble::new(message, name_of(peer), cause, remedy);
        Trouble { prevents_restart: true, peer: peer.id, ..trouble }
    }

    pub fn of_clock(peer: &Peer, offset_s: f64) -> Option<Trouble> {
        let (name, size_s) = (name_of(peer), offset_s.abs());
        let direction = if offset_s < 0.0 { "behind" } else { "ahead of" };
        let cause = format!("the clock of {name} is {size_s:.1} s {direction} this member's");
        let remedy =
            "synchronize the hosts' clocks, because each judges certificates and JWTs by its own";
        let trouble =
            Trouble::new("a peer's clock differs from this member's", name, cause, remedy);
        (CLOCK_OFFSET_S_MAX < size_s).then_some(Trouble { peer: peer.id, ..trouble })
    }
}

fn name_of(peer: &Peer) -> String {
    if peer.name.is_empty() { format!("{:x}", peer.id) } else { peer.name.clone() }
}

/// The troubles as a survey carries them. Those that prevent a restart come first.
pub(super) fn findings(mut troubles: Vec<Trouble>) -> Vec<Finding> {
    troubles.sort_by_key(|trouble| !trouble.prevents_restart);
    let finding = |Trouble { cause, remedy, prevents_restart, peer, .. }| {
        let cause: String = cause.chars().take(FINDING_CHARACTERS_MAX).collect();
        Finding { text: format!("{cause}; {remedy}"), prevents_restart, peer }
    };
    troubles.into_iter().take(FINDINGS_MAX).map(finding).collect()
}

/// When each of the present troubles was last logged.
#[derive(Debug, Default)]
pub(super) struct TroubleLog(BTreeMap<(&'static str, String), i64>);

impl TroubleLog {
    pub fn update(&mut self, troubles: &[Trouble], now_s: i64, logger: &Logger) {
        let mut ended = std::mem::take(&mut self.0);
        for Trouble { message, about, cause, remedy, .. } in troubles {
            let key = (*message, about.clone());
            let logged_s = ended.remove(&key).filter(|at_s| now_s.abs_diff(*at_s) < REPEAT_S);
            self.0.entry(key).or_insert_with(|| {
                logged_s.unwrap_or_else(|| {
                    logger.warn(message, &[("cause", json!(cause)), ("remedy", json!(remedy))]);
                    now_s
                })
            });
        }
        for (message, about) in ended.into_keys() {
            // A certificate that has now expired no longer expires soon, which is no relief.
            if !troubles.iter().any(|trouble| trouble.about == about && trouble.peer == 0) {
                let fields = [("warning", json!(message)), ("about", json!(about))];
                logger.info("an earlier warning no longer applies", &fields);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trouble_is_logged_when_it_begins_or_changes_daily_and_when_it_ends() {
        const DAY_S: i64 = REPEAT_S as i64;
        let file = tempfile::NamedTempFile::new().unwrap();
        let logger = Logger::start("info", true, &[file.path().display().to_string()]).unwrap();
        let certificate = Dated {
            flag: "cert-file".to_owned(),
            kind: Kind::Certificate,
            subject: "/CN=m1".to_owned(),
            not_before_s: 0,
            not_after_s: DAY_S + 10,
            is_due: true,
            dependent: None,
        };
        let mut log = TroubleLog::default();
        for now_s in [0, 30, DAY_S - 1, DAY_S, DAY_S + 5, DAY_S + 11, DAY_S + 40] {
            log.update(&Vec::from_iter(Trouble::of_dates(&certificate, now_s)), now_s, &logger);
        }
        log.update(&[], DAY_S + 70, &logger);
        logger.flush();
        let text = std::fs::read_to_string(file.path()).unwrap();
        let message_of =
            |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["msg"].take();
        let (soon, ended) = ("a certificate expires soon", "an earlier warning no longer applies");
        let messages: Vec<_> = text.lines().map(message_of).collect();
        assert_eq!(messages, [soon, soon, "a certificate has expired", ended]);
    }
}
