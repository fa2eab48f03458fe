//! Parses an X.509 certificate with AWS-LC, and copies out the fields that corestone reads.
//!
//! AWS-LC and Go, which etcd uses, treat a few extensions differently. `adapt_extensions` edits
//! the parsed form so that AWS-LC decides as Go does.
//!
//! Invariants:
//! - Signatures are verified over the bytes as they were received: AWS-LC keeps that encoding
//!   beside the parsed form. If it ever encoded the edited form instead, no signature would match.
//! - No edit removes a restriction that Go enforces.
//! - A certificate does not change after it is parsed.
//!
//! Source: RFC 5280, section 4.

use std::ffi::{CStr, c_int};
use std::net::IpAddr;
use std::ptr::{null, null_mut};

use aws_lc_sys as sys;

use super::{Owned, copy, items, string_bytes, written};

/// Where a certificate comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// One end of a connection presents it.
    Presented,
    /// The CA file or the system's store lists it.
    Trusted,
}

/// The role of the end that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Server,
    Client,
}

/// A parsed certificate. Its signature has not been verified.
#[derive(Debug)]
pub struct Certificate {
    pub(super) x509: Owned<sys::X509>,
    pub der: Vec<u8>,
    /// The subject, as printable ASCII of bounded length.
    pub subject: String,
    /// The issuer, in the same form.
    pub issuer: String,
    pub subject_der: Vec<u8>,
    /// The subject's common name, unless it is empty. Of several, the last is used, as in Go.
    pub common_name: Option<String>,
    /// The serial number's magnitude, in big-endian order.
    pub serial: Vec<u8>,
    /// The start of the validity period, in seconds since the Unix epoch.
    pub not_before_s: i64,
    /// The end of the validity period.
    pub not_after_s: i64,
    /// The DNS names among the subject alternative names.
    pub names: Vec<String>,
    /// The IP addresses among them. An IPv4-mapped address stays an IPv6 address, because name
    /// constraints for IPv4 do not apply to it.
    pub addresses: Vec<IpAddr>,
    /// The DER `SubjectPublicKeyInfo`.
    pub public_key: Vec<u8>,
    /// The size of the key, if it is an RSA key.
    pub rsa_bits: Option<usize>,
    /// Whether the key is an EC key on a curve other than P-224, P-256, P-384 and P-521.
    pub has_other_curve: bool,
    /// The DER `AlgorithmIdentifier` of the issuer's signature.
    pub signature_algorithm: Vec<u8>,
    /// How many intermediate CAs may follow this one.
    pub intermediates_max: Option<usize>,
    /// AWS-LC counts this extension as known, but enforces it only with its own usage rules.
    pub has_critical_netscape_type: bool,
    /// AWS-LC's bits for the extended key usages; all are set if the extension is absent.
    usages: u32,
}

// SAFETY: an `X509` belongs to no thread, and its reference count is atomic.
unsafe impl Send for Certificate {}
// SAFETY: the `X509` is only read after parsing, and AWS-LC locks the caches inside it.
unsafe impl Sync for Certificate {}

impl Certificate {
    /// `None` if the certificate or one of its known extensions is malformed.
    pub fn parse(der: &[u8], origin: Origin) -> Option<Certificate> {
        // SAFETY: `x509` is valid and unshared throughout. Every pointer that a getter returns
        // points into it, and is only read.
        unsafe {
            let owned = Owned::parse(der, sys::d2i_X509, sys::X509_free)?;
            let x509 = owned.get();
            adapt_extensions(x509, origin)?;
            if sys::X509_get_extension_flags(x509) & sys::EXFLAG_INVALID as u32 != 0 {
                return None;
            }
            let subject = sys::X509_get_subject_name(x509);
            let (names, addresses) = alternative_names(x509)?;
            let key = sys::X509_get0_pubkey(x509);
            let is_rsa = !key.is_null()
                && [sys::EVP_PKEY_RSA, sys::EVP_PKEY_RSA_PSS].contains(&sys::EVP_PKEY_id(key));
            let (key_info, mut algorithm) = (sys::X509_get_X509_PUBKEY(x509), null());
            sys::X509_get0_signature(null_mut(), &mut algorithm, x509);
            Some(Certificate {
                der: der.to_vec(),
                subject: name_text(subject),
                issuer: name_text(sys::X509_get_issuer_name(x509)),
                subject_der: name_der(subject)?,
                common_name: common_name(subject),
                serial: string_bytes(sys::X509_get0_serialNumber(x509)),
                not_before_s: seconds(sys::X509_get0_notBefore(x509))?,
                not_after_s: seconds(sys::X509_get0_notAfter(x509))?,
                names,
                addresses,
                public_key: written(|out| sys::i2d_X509_PUBKEY(key_info, out))?,
                rsa_bits: is_rsa.then(|| sys::EVP_PKEY_bits(key) as usize),
                has_other_curve: !key.is_null() && has_other_curve(key),
                signature_algorithm: written(|out| sys::i2d_X509_ALGOR(algorithm, out))?,
                intermediates_max: sys::X509_get_pathlen(x509).try_into().ok(),
                has_critical_netscape_type: find(x509, sys::NID_netscape_cert_type).is_some(),
                usages: sys::X509_get_extended_key_usage(x509),
                x509: owned,
            })
        }
    }

    /// Whether the extended key usage allows `purpose`.
    pub fn allows(&self, purpose: Purpose) -> bool {
        let wanted = match purpose {
            Purpose::Server => sys::XKU_SSL_SERVER,
            Purpose::Client => sys::XKU_SSL_CLIENT,
        };
        self.usages & (wanted | sys::XKU_ANYEKU) as u32 != 0
    }
}

/// Edits the parsed extensions where AWS-LC would refuse a chain that Go accepts.
///
/// # Safety
/// `x509` is valid and unshared, and AWS-LC has not cached its extensions yet.
unsafe fn adapt_extensions(x509: *mut sys::X509, origin: Origin) -> Option<()> {
    // SAFETY: the caller guarantees `x509`. A deleted extension and a decoded one are ours to free,
    // and `X509_add_ext` copies its argument.
    unsafe {
        let remove = |nid, even_if_critical: bool| {
            let found = find(x509, nid).filter(|(_, is_critical)| even_if_critical || !is_critical);
            if let Some((index, _)) = found {
                sys::X509_EXTENSION_free(sys::X509_delete_ext(x509, index));
            }
        };
        let add = |der: &[u8]| {
            let extension = Owned::parse(der, sys::d2i_X509_EXTENSION, sys::X509_EXTENSION_free)?;
            (sys::X509_add_ext(x509, extension.get(), -1) == 1).then_some(())
        };
        // The revocation list comes from a flag, so it does not matter where the CA publishes it.
        remove(sys::NID_crl_distribution_points, true);
        remove(sys::NID_netscape_cert_type, false);
        // CA:FALSE means the same as no constraints, and Go ignores a path length beside it.
        let constraints =
            sys::X509_get_ext_d2i(x509, sys::NID_basic_constraints, null_mut(), null_mut());
        let constraints = Owned::new(constraints.cast(), sys::BASIC_CONSTRAINTS_free);
        if constraints.is_some_and(|constraints| (*constraints.get()).ca == 0) {
            remove(sys::NID_basic_constraints, true);
        }
        // Go recognizes an issuer by its signature, and so does `path.rs`.
        remove(sys::NID_authority_key_identifier, false);
        match origin {
            Origin::Presented => add(UNMATCHED_AUTHORITY),
            // Before version 3, a certificate could not state that it is a CA.
            Origin::Trusted if sys::X509_get_version(x509) < sys::X509_VERSION_3.into() => {
                add(IS_CA)
            }
            Origin::Trusted => Some(()),
        }
    }
}

/// An authority key identifier that names an issuer with the serial number -1, which is illegal.
/// AWS-LC therefore consults the callback in `path.rs` about every possible issuer. It also no
/// longer takes a certificate for self-signed just because it has the same name as its CA.
const UNMATCHED_AUTHORITY: &[u8] = b"\x30\x0c\x06\x03\x55\x1d\x23\x04\x05\x30\x03\x82\x01\xff";
/// Basic constraints with CA:TRUE.
const IS_CA: &[u8] = b"\x30\x0c\x06\x03\x55\x1d\x13\x04\x05\x30\x03\x01\x01\xff";

/// The index of an extension, and whether it is critical.
///
/// # Safety
/// `x509` is valid.
unsafe fn find(x509: *const sys::X509, nid: c_int) -> Option<(c_int, bool)> {
    // SAFETY: the extension is read only if the index is valid.
    unsafe {
        let index = Some(sys::X509_get_ext_by_NID(x509, nid, -1)).filter(|index| 0 <= *index)?;
        Some((index, sys::X509_EXTENSION_get_critical(sys::X509_get_ext(x509, index)) != 0))
    }
}

/// # Safety
/// `key` is valid.
unsafe fn has_other_curve(key: *const sys::EVP_PKEY) -> bool {
    let nist =
        [sys::NID_secp224r1, sys::NID_X9_62_prime256v1, sys::NID_secp384r1, sys::NID_secp521r1];
    // SAFETY: a parsed key of the type EC has an `EC_KEY`, and that has a group.
    unsafe {
        sys::EVP_PKEY_id(key) == sys::EVP_PKEY_EC && {
            let group = sys::EC_KEY_get0_group(sys::EVP_PKEY_get0_EC_KEY(key));
            !nist.contains(&sys::EC_GROUP_get_curve_name(group))
        }
    }
}

/// The DNS names and IP addresses, or `None` if one is malformed.
///
/// # Safety
/// `x509` is valid.
unsafe fn alternative_names(x509: *const sys::X509) -> Option<(Vec<String>, Vec<IpAddr>)> {
    let (mut names, mut addresses) = (Vec::new(), Vec::new());
    // SAFETY: the decoded extension is a stack of general names, which is ours to free. The value
    // of a DNS name or an address is a string.
    unsafe {
        let listed = sys::X509_get_ext_d2i(x509, sys::NID_subject_alt_name, null_mut(), null_mut());
        let listed = Owned::new(listed.cast(), sys::GENERAL_NAMES_free);
        for name in listed.iter().flat_map(|listed| items(listed.get().cast())) {
            let mut kind = 0;
            let value = sys::GENERAL_NAME_get0_value(name, &mut kind);
            if kind == sys::GEN_DNS {
                names.push(String::from_utf8(string_bytes(value.cast())).ok()?);
            } else if kind == sys::GEN_IPADD {
                let bytes = string_bytes(value.cast());
                let v4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
                let any = v4.or(<[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from));
                addresses.push(any.ok()?);
            }
        }
    }
    Some((names, addresses))
}

/// # Safety
/// `name` is valid.
unsafe fn common_name(name: *const sys::X509_NAME) -> Option<String> {
    // SAFETY: the entry is read only at an index that AWS-LC returned.
    let bytes = unsafe {
        let after = |index: &c_int| {
            let next = sys::X509_NAME_get_index_by_NID(name, sys::NID_commonName, *index);
            Some(next).filter(|next| 0 <= *next)
        };
        let last = std::iter::successors(after(&-1), after).last()?;
        let value = sys::X509_NAME_ENTRY_get_data(sys::X509_NAME_get_entry(name, last));
        written(|out| sys::ASN1_STRING_to_UTF8(out, value))?
    };
    String::from_utf8(bytes).ok().filter(|name| !name.is_empty())
}

/// The name as in `/O=example/CN=ann`. AWS-LC escapes bytes that are not printable, and leaves out
/// the attributes that do not fit.
///
/// # Safety
/// `name` is valid.
unsafe fn name_text(name: *const sys::X509_NAME) -> String {
    let mut text = [0_u8; 256];
    // SAFETY: AWS-LC writes at most the given number of bytes.
    unsafe { sys::X509_NAME_oneline(name, text.as_mut_ptr().cast(), text.len() as c_int) };
    CStr::from_bytes_until_nul(&text).unwrap_or_default().to_string_lossy().into_owned()
}

/// # Safety
/// `name` is valid and unshared.
unsafe fn name_der(name: *mut sys::X509_NAME) -> Option<Vec<u8>> {
    let (mut der, mut length) = (null(), 0);
    // SAFETY: on success, `der` points to `length` bytes that the name owns.
    unsafe {
        (sys::X509_NAME_get0_der(name, &mut der, &mut length) == 1).then(|| copy(der, length))
    }
}

/// # Safety
/// `time` is valid.
unsafe fn seconds(time: *const sys::ASN1_TIME) -> Option<i64> {
    let mut seconds = 0;
    // SAFETY: the caller guarantees `time`.
    (unsafe { sys::ASN1_TIME_to_posix(time, &mut seconds) } == 1).then_some(seconds)
}
