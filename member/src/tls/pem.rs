//! Splits PEM files into sections and finds the certificates and keys in them.
//!
//! As in Go, a private key's format is recognized by its content, whatever its label says, and
//! text between the sections is ignored.
//!
//! Invariants:
//! - An error never quotes the file, which may hold a private key.
//! - A file that ends within a section is refused, because it may still be being written.
//!
//! Source: RFC 7468.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustls::pki_types::PrivateKeyDer;

/// One section of a PEM file.
pub struct Section {
    /// The text after `BEGIN`.
    pub label: String,
    /// The decoded content.
    pub der: Vec<u8>,
    /// Whether the label or a header says that the content is encrypted.
    is_encrypted: bool,
}

/// Returns all sections of a file.
///
/// # Errors
/// A section is malformed.
pub fn sections(file: &[u8]) -> Result<Vec<Section>, &'static str> {
    const MALFORMED: &str = "it is not valid PEM";
    let text = String::from_utf8_lossy(file);
    let mut lines = text.trim_start_matches('\u{feff}').split(['\r', '\n']).map(str::trim_end);
    let mut found = Vec::new();
    while let Some(label) = lines.find_map(|line| line.strip_prefix("-----BEGIN ")) {
        let label = label.strip_suffix("-----").ok_or(MALFORMED)?;
        let end = format!("-----END {label}-----");
        let (mut base64, mut is_encrypted) = (String::new(), label.starts_with("ENCRYPTED "));
        loop {
            match lines.next().ok_or(MALFORMED)? {
                line if line == end => break,
                header if header.contains(':') => is_encrypted |= header.contains("ENCRYPTED"),
                line => base64.extend(line.split_ascii_whitespace()),
            }
        }
        let der = BASE64_STANDARD.decode(base64).map_err(|_| MALFORMED)?;
        found.push(Section { label: label.to_owned(), der, is_encrypted });
    }
    Ok(found)
}

/// Returns the DER of every certificate in a file.
///
/// # Errors
/// The file is malformed or has no certificate.
pub fn certificates(file: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
    let is_certificate = |it: &Section| ["CERTIFICATE", "X509 CERTIFICATE"].contains(&&*it.label);
    let found = sections(file)?.into_iter().filter(is_certificate).map(|section| section.der);
    Some(found.collect::<Vec<_>>()).filter(|it| !it.is_empty()).ok_or("it contains no certificate")
}

/// Returns the first private key in a file.
///
/// # Errors
/// The file is malformed, or has no key that is readable without a password.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, &'static str> {
    let key = sections(file)?.into_iter().find(|section| section.label.ends_with("PRIVATE KEY"));
    let key = key.ok_or("it contains no private key in PEM format")?;
    if key.is_encrypted {
        return Err("its private key is encrypted; decrypt it with `openssl pkey`");
    }
    key.der.try_into().map_err(|_| "its private key is not in PKCS#1, PKCS#8 or SEC1 format")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_are_found_among_other_text() {
        let file = "\u{feff}-----BEGIN A----- \r\nName: value\r\n\r\nAQ ID\r\n-----END A-----\r\n\
                    # -----BEGIN B-----\nAQID\n-----END B-----\n-----BEGIN C-----\nBA==\n\n\
                    -----END C-----";
        let found = sections(file.as_bytes()).unwrap();
        let found: Vec<_> = found.iter().map(|it| (&*it.label, &*it.der)).collect();
        assert_eq!(found, [("A", &[1, 2, 3][..]), ("C", &[4])]);
    }

    #[test]
    fn an_unusable_key_file_is_refused_with_the_reason() {
        let section =
            |label, body| format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----");
        for (file, reason) in [
            ("-----BEGIN PRIVATE KEY-----\nAQID\n".to_owned(), "not valid PEM"),
            (section("PRIVATE KEY", "A?ID"), "not valid PEM"),
            (section("CERTIFICATE", "AQID"), "no private key"),
            (section("ENCRYPTED PRIVATE KEY", "AQID"), "is encrypted"),
            (section("RSA PRIVATE KEY", "Proc-Type: 4,ENCRYPTED\n\nAQID"), "is encrypted"),
            (section("PRIVATE KEY", "AQID"), "not in PKCS#1"),
        ] {
            assert!(private_key(file.as_bytes()).unwrap_err().contains(reason), "{file}");
        }
    }
}
