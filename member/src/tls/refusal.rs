//! Describes why a certificate is refused, and carries that description through rustls.
//!
//! rustls derives the alert for the other end from the verifier's error, and only its catch-all
//! error can hold a text. A member needs both the right alert and the text, so within
//! [`explaining`] the text travels beside rustls. Any other caller finds it in the catch-all error.
//!
//! Invariants:
//! - A description has a bounded length, and quotes a certificate's text with escapes.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use jiff::Timestamp;
use rustls::{CertificateError, Error, OtherError};

use super::aws_lc::Certificate;

/// A refused certificate.
#[derive(Clone)]
pub(super) struct Refusal {
    /// Selects the alert.
    pub kind: CertificateError,
    text: String,
}

impl Refusal {
    /// Refuses the end certificate `end`.
    pub fn of(end: &Certificate, kind: CertificateError, reason: &str) -> Refusal {
        Refusal { kind, text: format!("the certificate {} is refused: {reason}", described(end)) }
    }

    /// Refuses `end` because of `cause`, which is `end` itself or another certificate of its chain.
    pub fn in_chain(
        end: &Certificate,
        cause: &Certificate,
        kind: CertificateError,
        reason: &str,
    ) -> Refusal {
        if cause.der == end.der {
            return Refusal::of(end, kind, reason);
        }
        Refusal::of(end, kind, &format!("its chain includes {}: {reason}", described(cause)))
    }

    /// Refuses a certificate that cannot be parsed. The end certificate has the index 0.
    pub fn malformed(index: usize) -> Refusal {
        let text = format!("certificate {} of the presented chain is malformed", index + 1);
        Refusal { kind: CertificateError::BadEncoding, text }
    }

    fn into_catch_all(self) -> Error {
        CertificateError::Other(OtherError(Arc::new(self))).into()
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// rustls shows its catch-all error in this form.
impl fmt::Debug for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for Refusal {}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        EXPLANATION.with_borrow_mut(|explanation| match explanation {
            Some(slot) => slot.insert(refusal).kind.clone().into(),
            None => refusal.into_catch_all(),
        })
    }
}

thread_local! {
    /// `Some` within [`explaining`], with the refusal once there is one.
    static EXPLANATION: RefCell<Option<Option<Refusal>>> = const { RefCell::new(None) };
}

/// Runs a step of a handshake. If it refuses a certificate, the other end gets the specific alert,
/// and the error is `CertificateError::Other` with the description.
///
/// # Errors
/// `step` fails.
pub fn explaining<T>(step: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    EXPLANATION.set(Some(None));
    let result = step();
    let refusal = EXPLANATION.take().flatten();
    result.map_err(|error| refusal.map_or(error, Refusal::into_catch_all))
}

/// Identifies a certificate in a message.
pub(super) fn described(certificate: &Certificate) -> String {
    let Certificate { subject, issuer, serial, .. } = certificate;
    let serial = serial.iter().take(SERIAL_BYTES_SHOWN).map(|byte| format!("{byte:02X}"));
    format!("{subject:?} (serial {}, issuer {issuer:?})", serial.collect::<String>())
}

/// A certificate's date, as in RFC 3339.
pub(crate) fn date(seconds: i64) -> String {
    // The last day of the year 9999, which stands for no expiry, is beyond a timestamp's range.
    Timestamp::from_second(seconds).map_or("9999-12-31".to_owned(), |time| time.to_string())
}

/// The longest legal serial number.
const SERIAL_BYTES_SHOWN: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rustls_gets_the_specific_error_and_the_caller_gets_the_text() {
        let explained = explaining(|| {
            let error = Error::from(Refusal::malformed(1));
            assert_eq!(error, CertificateError::BadEncoding.into());
            Err::<(), _>(error)
        });
        for error in [explained.unwrap_err(), Refusal::malformed(1).into()] {
            assert!(error.to_string().contains("certificate 2 of the presented chain"), "{error}");
        }
        assert_eq!(explaining(|| Err::<(), _>(Error::DecryptError)), Err(Error::DecryptError));
    }
}
