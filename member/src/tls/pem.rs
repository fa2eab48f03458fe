//! Splits PEM files into sections and finds the certificates and keys in them.
//!
//! As in Go, a private key's format is recognized by its content, whatever its label says, and
//! text between the sections is ignored. This is not left to `rustls-pki-types`, which skips an indented
//! section or an unknown label in silence, and cannot report that a key is encrypted.
//!
//! Invariants:
//! - An error never quotes the file, which may hold a private key.
//! - A file that ends within a section is refused, because it may still be being written.
//! - A section is read or refused, unless a `#` before its first line disables it.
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
    // PEM is ASCII. Without the other bytes, a bundle's parts may have been saved in different encodings.
    let text: String =
        file.iter().filter(|it| (1..0x80).contains(*it)).map(|it| char::from(*it)).collect();
    let mut lines = text.split(['\r', '\n']).map(str::trim);
    let (mut found, mut is_disabled) = (Vec::new(), false);
    while let Some(line) = lines.next() {
        let Some(label) = line.strip_prefix("-----BEGIN ") else {
            // A word processor may have replaced the dashes or the space.
            let is_end = line.contains("-----END") || line.contains("END CERTIFICATE");
            let is_comment = line.starts_with('#');
            if is_end && !is_comment && !is_disabled {
                return Err(
                    "it is not valid PEM: an END line follows no line that starts with -----BEGIN",
                );
            }
            is_disabled = !is_end && (is_disabled || is_comment && line.contains("-----BEGIN "));
            continue;
        };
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
    let sections = sections(file)?;
    if sections.iter().any(|section| section.label.starts_with("PKCS") || section.label == "CMS") {
        return Err("it contains a PKCS#7 bundle; convert that with `openssl pkcs7 -print_certs`");
    }
    let found =
        sections.into_iter().filter(|it| it.label.ends_with("CERTIFICATE")).map(|it| it.der);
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
    fn an_appended_certificate_is_read_or_refused() {
        let plain = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";
        let after_plain = |form: &[u8]| certificates(&[plain.as_bytes(), form].concat());
        let marked = format!("\u{feff}{plain}");
        for form in [
            marked.clone().into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            format!("  {}", plain.replace('\n', "\r\n  ")).into_bytes(),
            plain.replace("CERTIFICATE", "TRUSTED CERTIFICATE").into_bytes(),
        ] {
            assert_eq!(after_plain(&form).unwrap(), [[1, 2, 3]; 2], "{form:?}");
        }
        for (form, reason) in [
            (format!("ca: {plain}"), "an END line"),
            (plain.replace(' ', "\u{a0}"), "an END line"),
            (plain.replace("-----", "\u{2014}\u{2013}"), "an END line"),
            (plain.replace('\n', "\\n").replacen('-', "\"-", 1), "an END line"),
            (plain.replace("CERTIFICATE", "PKCS7"), "PKCS#7"),
        ] {
            assert!(after_plain(form.as_bytes()).unwrap_err().contains(reason), "{form}");
        }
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
