//! Names the cause and the remedy when TLS fails on a connection that this member has made to a peer.
//!
//! If this member refuses the peer's certificate, the reason is known. If the peer refuses, only its alert is.

use rustls::{AlertDescription, CertificateError, Error};

use super::refusal::Refusal;

/// Why a connection failed, and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Diagnosis {
    pub cause: String,
    pub remedy: &'static str,
}

const DATES: &str = "replace that certificate, or correct the clocks";
const TRUST: &str = "add that certificate's CA to --peer-trusted-ca-file on every member";
const USAGE: &str = "issue that certificate again, for both serverAuth and clientAuth";
const REPLACE: &str = "replace that certificate";

impl Diagnosis {
    /// `None` if the error does not show that the other end is a peer with TLS.
    pub fn of(error: &Error) -> Option<Diagnosis> {
        match error {
            Error::InvalidCertificate(CertificateError::Other(other)) => {
                let refusal: &Refusal = other.0.downcast_ref()?;
                let remedy = match refusal.kind {
                    CertificateError::Expired | CertificateError::NotValidYet => DATES,
                    CertificateError::UnknownIssuer => TRUST,
                    CertificateError::InvalidPurpose => USAGE,
                    CertificateError::NotValidForName => "add that host to the certificate",
                    _ => REPLACE,
                };
                Some(Diagnosis { cause: refusal.to_string(), remedy })
            }
            Error::AlertReceived(alert) => Some(Diagnosis::of_alert(*alert)),
            _ => None,
        }
    }

    /// The peer has closed the connection after the handshake, which is when it checks the address.
    pub fn closed() -> Diagnosis {
        Diagnosis {
            cause:
                "the peer closes the connection after the handshake, as it does if this member's \
                    certificate does not match the address that it connects from"
                    .to_owned(),
            remedy: "add the address in the peer's log to that certificate",
        }
    }

    fn of_alert(alert: AlertDescription) -> Diagnosis {
        let (reason, remedy) = match alert {
            AlertDescription::CertificateExpired => ("as expired or not valid yet", DATES),
            AlertDescription::UnknownCA => ("as signed by an unknown authority", TRUST),
            AlertDescription::UnsupportedCertificate => ("for its key usage", USAGE),
            AlertDescription::CertificateRevoked => ("as revoked", REPLACE),
            AlertDescription::BadCertificate => (
                "for a reason that its log gives",
                "replace that certificate, or correct the peer's files",
            ),
            other => {
                let cause = format!("the peer ends the handshake with the alert {other:?}");
                return Diagnosis {
                    cause,
                    remedy: "see the peer's log, and compare the TLS flags",
                };
            }
        };
        Diagnosis { cause: format!("the peer refuses this member's certificate {reason}"), remedy }
    }
}
