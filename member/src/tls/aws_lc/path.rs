//! Has AWS-LC build and verify the path from a certificate to a trusted one.
//!
//! AWS-LC checks the signatures, the validity dates, that every issuer is a CA, path lengths, name
//! constraints, policies and critical extensions.
//!
//! Invariants:
//! - The callback only helps AWS-LC to choose among issuers of the right name. It never overrides
//!   a failed check, and AWS-LC verifies the finished path on its own.
//! - The number of signatures that are tried is bounded by the caller.
//!
//! Source: RFC 5280, section 6.

use std::cell::Cell;
use std::ffi::{CStr, c_int, c_ulong};

use aws_lc_sys as sys;

use super::{Certificate, Owned, items};

/// Why AWS-LC refused a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathError {
    UnknownIssuer,
    Expired,
    NotValidYet,
    NotCa,
    PathLength,
    NameConstraints,
    CriticalExtension,
    /// Any other reason, in AWS-LC's words.
    Other(&'static str),
}

/// Returns a path that is valid at `now_s`, from `end` to one of `trusted`. Each possible issuer
/// takes one from `signatures_left`.
///
/// # Errors
/// The path that AWS-LC chose is invalid or incomplete, at the certificate that is returned.
pub fn verify_path<'a>(
    end: &'a Certificate,
    intermediates: &[&'a Certificate],
    trusted: &[&'a Certificate],
    now_s: i64,
    signatures_left: &Cell<u32>,
) -> Result<Vec<&'a Certificate>, (&'a Certificate, PathError)> {
    let certificate_of = |x509: *mut sys::X509| {
        let mut all = [&end].into_iter().chain(intermediates).chain(trusted);
        all.find(|certificate| certificate.x509.get() == x509).copied()
    };
    let failed = (end, PathError::Other("the verifier could not run"));
    let (untrusted, roots) = stack_of(intermediates).zip(stack_of(trusted)).ok_or(failed)?;
    // SAFETY: the context borrows the store, the stacks, the certificates and `signatures_left`. It
    // is declared after them, so it is freed first. Shared certificates are only read.
    unsafe {
        let store = Owned::new(sys::X509_STORE_new(), sys::X509_STORE_free).ok_or(failed)?;
        let owned =
            Owned::new(sys::X509_STORE_CTX_new(), sys::X509_STORE_CTX_free).ok_or(failed)?;
        let context = owned.get();
        let data = std::ptr::from_ref(signatures_left).cast_mut().cast();
        if sys::X509_STORE_CTX_init(context, store.get(), end.x509.get(), untrusted.get().cast())
            != 1
            || sys::X509_STORE_CTX_set_ex_data(context, APPLICATION_DATA, data) != 1
        {
            return Err(failed);
        }
        sys::X509_STORE_CTX_set0_trusted_stack(context, roots.get().cast());
        sys::X509_STORE_CTX_set_flags(context, FLAGS as c_ulong);
        sys::X509_STORE_CTX_set_time_posix(context, 0, now_s);
        sys::X509_STORE_CTX_set_verify_cb(context, Some(choose_issuer));
        // A common name is a user's name and never a host name, so name constraints skip it.
        let parameters = sys::X509_STORE_CTX_get0_param(context);
        sys::X509_VERIFY_PARAM_set_hostflags(
            parameters,
            sys::X509_CHECK_FLAG_NEVER_CHECK_SUBJECT as _,
        );
        // Any policy will do. Without this, AWS-LC refuses every path on which a CA requires a policy.
        // The object is static, so freeing it with the parameters does nothing.
        let any_policy = sys::OBJ_nid2obj(sys::NID_any_policy);
        if sys::X509_VERIFY_PARAM_add0_policy(parameters, any_policy) != 1 {
            return Err(failed);
        }
        let is_valid = sys::X509_verify_cert(context) == 1;
        sys::ERR_clear_error();
        if !is_valid {
            let at = certificate_of(sys::X509_STORE_CTX_get_current_cert(context)).unwrap_or(end);
            return Err((at, error_of(sys::X509_STORE_CTX_get_error(context))));
        }
        let path = items(sys::X509_STORE_CTX_get0_chain(context).cast());
        path.into_iter().map(certificate_of).collect::<Option<_>>().ok_or(failed)
    }
}

/// As in Go, any trusted certificate ends a path, even if it is not self-signed.
const FLAGS: c_int = sys::X509_V_FLAG_PARTIAL_CHAIN
    | sys::X509_V_FLAG_POLICY_CHECK
    | sys::X509_V_FLAG_CB_ISSUER_CHECK;
/// The slot of a context that is reserved for its user.
const APPLICATION_DATA: c_int = 0;

/// Accepts a possible issuer if its key made the signature. Key identifiers cannot decide that:
/// version 1 has none, and they go stale when a CA's certificate is renewed.
///
/// # Safety
/// `context` is the one that `verify_path` is running.
unsafe extern "C" fn choose_issuer(is_ok: c_int, context: *mut sys::X509_STORE_CTX) -> c_int {
    // SAFETY: `verify_path` stored the counter, which outlives the context. AWS-LC sets the current
    // certificate and issuer before it reports a mismatch of the two.
    unsafe {
        let error = sys::X509_STORE_CTX_get_error(context);
        if is_ok == 1 || error != sys::X509_V_ERR_AKID_ISSUER_SERIAL_MISMATCH {
            return is_ok;
        }
        let left = &*sys::X509_STORE_CTX_get_ex_data(context, APPLICATION_DATA).cast::<Cell<u32>>();
        if left.replace(left.get().saturating_sub(1)) == 0 {
            return 0;
        }
        let key = sys::X509_get0_pubkey(sys::X509_STORE_CTX_get0_current_issuer(context));
        let subject = sys::X509_STORE_CTX_get_current_cert(context);
        c_int::from(!key.is_null() && sys::X509_verify(subject, key) == 1)
    }
}

/// A stack that borrows the certificates.
fn stack_of(certificates: &[&Certificate]) -> Option<Owned<sys::OPENSSL_STACK>> {
    // SAFETY: the stack is new, and `OPENSSL_sk_free` does not touch its elements.
    unsafe {
        let stack = Owned::new(sys::OPENSSL_sk_new_null(), sys::OPENSSL_sk_free)?;
        let push = |it: &&Certificate| sys::OPENSSL_sk_push(stack.get(), it.x509.get().cast()) != 0;
        certificates.iter().all(push).then_some(stack)
    }
}

fn error_of(code: c_int) -> PathError {
    match code {
        sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT
        | sys::X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY => PathError::UnknownIssuer,
        sys::X509_V_ERR_CERT_HAS_EXPIRED => PathError::Expired,
        sys::X509_V_ERR_CERT_NOT_YET_VALID => PathError::NotValidYet,
        sys::X509_V_ERR_INVALID_CA => PathError::NotCa,
        sys::X509_V_ERR_PATH_LENGTH_EXCEEDED => PathError::PathLength,
        sys::X509_V_ERR_PERMITTED_VIOLATION | sys::X509_V_ERR_EXCLUDED_VIOLATION => {
            PathError::NameConstraints
        }
        sys::X509_V_ERR_UNHANDLED_CRITICAL_EXTENSION => PathError::CriticalExtension,
        _ => {
            // SAFETY: AWS-LC returns a string literal for every code.
            let text = unsafe { CStr::from_ptr(sys::X509_verify_cert_error_string(code.into())) };
            PathError::Other(text.to_str().unwrap_or_default())
        }
    }
}
