//! Encodes and signs certificates and revocation lists. Unlike a library, it signs any bytes.
//!
//! Source: RFC 5280.

use std::sync::LazyLock;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};

use crate::golden::hex;

/// The `AlgorithmIdentifier` of Ed25519, whose signatures are the same in every run.
pub const ED25519: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";
/// The years 2000 and 2100, in the two forms of a time.
pub const PAST: &[u8] = b"\x17\x0d000101000000Z";
pub const FUTURE: &[u8] = b"\x18\x0f21000101000000Z";

/// One of four fixed keys.
fn key(number: u8) -> &'static Ed25519KeyPair {
    static KEYS: LazyLock<[Ed25519KeyPair; 4]> = LazyLock::new(|| {
        [0, 1, 2, 3].map(|n| Ed25519KeyPair::from_seed_unchecked(&[n; 32]).expect("32 bytes"))
    });
    &KEYS[usize::from(number % 4)]
}

pub fn public_key(number: u8) -> &'static [u8] {
    key(number).public_key().as_ref()
}

/// A DER element whose content is `parts`.
pub fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let mut length = content.len().to_be_bytes().to_vec();
    length.drain(..(content.len() | 1).leading_zeros() as usize / 8);
    if 0x80 <= content.len() {
        length.insert(0, 0x80 | length.len() as u8);
    }
    [vec![tag], length, content].concat()
}

pub fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    der(0x30, parts)
}

/// A certificate or a revocation list whose signed part consists of `parts`.
pub fn sign(parts: &[&[u8]], signer: u8) -> Vec<u8> {
    let signed = sequence(parts);
    sequence(&[&signed, ED25519, &der(3, &[&[0], key(signer).sign(&signed).as_ref()])])
}

/// A name with an organisation, and a common name that is this digit.
pub fn name(number: u8) -> Vec<u8> {
    let attribute = |id, value: &[u8]| der(0x31, &[&sequence(&[&[6, 3, 0x55, 4, id], value])]);
    sequence(&[&attribute(10, b"\x1e\x04\0o\0\xe9"), &attribute(3, &[0x0c, 1, b'0' + number])])
}

/// The extension with the identifier 2.5.29.`id`.
pub fn extension(id: u8, is_critical: bool, value: &[u8]) -> Vec<u8> {
    let critical: &[u8] = if is_critical { &[1, 1, 0xff] } else { &[] };
    sequence(&[&[6, 3, 0x55, 0x1d, id], critical, &der(4, &[value])])
}

/// The fields of a certificate between its version and its extensions.
pub fn fields(subject: u8, issuer: u8, key_algorithm: &[u8], key: &[u8]) -> Vec<u8> {
    let key = sequence(&[key_algorithm, &der(3, &[&[0], key])]);
    let validity = sequence(&[PAST, FUTURE]);
    [&[2, 1, subject + 1], ED25519, &name(issuer), &validity, &name(subject), &key].concat()
}

/// A certificate of version 3, or without extensions of version 1.
pub fn certificate(fields: &[u8], extensions: &[u8], signer: u8) -> Vec<u8> {
    match extensions {
        [] => sign(&[fields], signer),
        _ => sign(&[&[0xa0, 3, 2, 1, 2], fields, &der(0xa3, &[&sequence(&[extensions])])], signer),
    }
}

/// The extensions of a CA that may issue certificates with [`end_extensions`].
pub fn ca_extensions() -> Vec<u8> {
    let permitted = der(0xa0, &[b"\x30\x09\x82\x07example", &hex("300a87087f000000ff000000")]);
    let excluded = der(0xa1, &[b"\x30\x03\x81\x01x", b"\x30\x03\x86\x01x"]);
    let extensions = [
        extension(19, true, &hex("30060101ff020101")), // basic constraints
        extension(15, true, &hex("03020106")),         // key usage
        extension(14, false, &hex("040107")),          // key identifier
        extension(30, true, &sequence(&[&permitted, &excluded])), // name constraints
        extension(32, false, &hex("3005300306012a")),  // policies
        extension(33, false, &hex("3008300606012a06012a")), // policy mappings
        extension(36, false, &hex("3003800100")),      // policy constraints
    ];
    extensions.concat()
}

/// The extensions of a server's certificate, with each one that corestone reads or edits.
pub fn end_extensions() -> Vec<u8> {
    let names = sequence(&[
        b"\x82\x09*.example",
        b"\x87\x04\x7f\0\0\x01",
        b"\x81\x09a@example",
        b"\x86\x0bs://example",
    ]);
    let extensions = [
        extension(19, true, &hex("3000")), // basic constraints
        extension(17, false, &names),      // alternative names
        extension(37, false, &hex("300a06082b06010505070301")), // extended key usage
        extension(35, false, &hex("3003800107")), // the authority's key identifier
        extension(31, true, &hex("30093007a005a003860178")), // CRL distribution points
        extension(32, false, &hex("3005300306012a")), // policies
        hex("301106096086480186f8420101040403020640"), // Netscape's certificate type
    ];
    extensions.concat()
}
