//! Renders the results of a checkup (`crate::checkup`) as metrics: the dates of the certificates, the
//! trial connections and the peers' clocks. The `member` crate obtains the values.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::begin_family;

/// What a checkup has measured.
#[derive(Clone, Debug, Default)]
pub struct Readings {
    /// The certificates in use.
    pub certificates: BTreeMap<CertificateLabels, Expiry>,
    /// For each flag that names a TLS file, whether that file is unusable.
    pub unusable_files: BTreeMap<String, bool>,
    /// For each peer with TLS, whether a new connection fails.
    pub refusals: BTreeMap<u64, bool>,
    /// The least offset of each peer's clock, in seconds.
    pub clock_offsets_s: BTreeMap<u64, f64>,
}

/// Identifies a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateLabels {
    /// The flag that names its file.
    pub flag: String,
    /// Its place in a chain.
    pub kind: &'static str,
    /// Its subject.
    pub subject: String,
}

/// When a certificate expires.
#[derive(Clone, Copy, Debug)]
pub struct Expiry {
    /// In seconds since the Unix epoch.
    pub at_s: i64,
    /// That time is near, or has passed.
    pub is_due: bool,
}

impl Readings {
    /// Renders the values in the Prometheus text format.
    pub fn render(&self) -> String {
        let of_certificates = |value: fn(&Expiry) -> f64| {
            let sample = |(CertificateLabels { flag, kind, subject }, expiry)| {
                let subject = escaped(&subject);
                (format!("flag=\"{flag}\",kind=\"{kind}\",subject=\"{subject}\""), value(expiry))
            };
            Vec::from_iter(self.certificates.iter().map(|(it, at)| sample((it.clone(), at))))
        };
        let of_file = |(flag, is): (&String, &bool)| (format!("flag=\"{flag}\""), f64::from(*is));
        let of_peer = |id: &u64, value: f64| (format!("To=\"{id:x}\""), value);
        let mut text = String::new();
        for (name, help, samples) in [
            (
                "corestone_certificate_expiry_timestamp_seconds",
                "When a certificate in use expires, in seconds since the Unix epoch.",
                of_certificates(|expiry| expiry.at_s as f64),
            ),
            (
                "corestone_certificate_renewal_due",
                "1 from 30 days before that time, or for the last sixth of a shorter life.",
                of_certificates(|expiry| expiry.is_due.into()),
            ),
            (
                "corestone_certificate_files_unusable",
                "1 if a TLS file cannot be loaded, so that the next start would fail.",
                self.unusable_files.iter().map(of_file).collect(),
            ),
            (
                "corestone_peer_reconnect_refused",
                "1 if TLS fails on a new connection to a peer, even if an open one still works.",
                self.refusals.iter().map(|(id, is)| of_peer(id, f64::from(*is))).collect(),
            ),
            (
                "corestone_peer_clock_offset_seconds",
                "The least by which a peer's clock is ahead of this member's. Negative if it is behind.",
                self.clock_offsets_s.iter().map(|(id, offset_s)| of_peer(id, *offset_s)).collect(),
            ),
        ] {
            begin_family(&mut text, name, "gauge", help);
            for (labels, value) in samples {
                let _ = writeln!(text, "{name}{{{labels}}} {value}");
            }
        }
        text
    }
}

/// The text format has only these three escapes.
fn escaped(value: &str) -> String {
    value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_cannot_end_its_label() {
        let (flag, subject) = ("cert-file".to_owned(), "/CN=a\"} 0\n\\x07".to_owned());
        let labels = CertificateLabels { flag, kind: "certificate", subject };
        let certificates = [(labels, Expiry { at_s: 1_900_000_000, is_due: true })].into();
        let text = Readings { certificates, ..Readings::default() }.render();
        let labels = r#"{flag="cert-file",kind="certificate",subject="/CN=a\"} 0\n\\x07"}"#;
        assert!(text.contains(&format!("_timestamp_seconds{labels} 1900000000\n")), "{text}");
        assert!(text.contains(&format!("_renewal_due{labels} 1\n")), "{text}");
    }
}
