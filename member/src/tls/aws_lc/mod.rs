//! Safe wrappers for AWS-LC's X.509 code, which parses certificates and revocation lists and
//! verifies chains. The webpki crate refuses many certificates that etcd accepts, such as those of
//! version 1.
//!
//! Invariants:
//! - No raw pointer leaves this module and its children.
//! - Every object that AWS-LC allocates is held by an [`Owned`], which frees it once.

mod certificate;
mod path;

use std::ffi::{c_int, c_long};
use std::ptr::{NonNull, null_mut};

use aws_lc_sys as sys;
pub use certificate::{Certificate, Origin, Purpose};
pub use path::{PathError, verify_path};

/// An object of AWS-LC, and the function that frees it.
#[derive(Debug)]
struct Owned<T>(NonNull<T>, unsafe extern "C" fn(*mut T));

impl<T> Owned<T> {
    /// `None` if `pointer` is null.
    ///
    /// # Safety
    /// The caller owns `pointer`, and `free` is the function that frees it.
    unsafe fn new(pointer: *mut T, free: unsafe extern "C" fn(*mut T)) -> Option<Owned<T>> {
        NonNull::new(pointer).map(|pointer| Owned(pointer, free))
    }

    /// `None` unless `der` is exactly one valid object.
    ///
    /// # Safety
    /// `parse` is a `d2i` function of AWS-LC, and `free` frees its result.
    unsafe fn parse(
        der: &[u8],
        parse: unsafe extern "C" fn(*mut *mut T, *mut *const u8, c_long) -> *mut T,
        free: unsafe extern "C" fn(*mut T),
    ) -> Option<Owned<T>> {
        let (mut next, length) = (der.as_ptr(), der.len().try_into().ok()?);
        // SAFETY: `parse` reads at most `length` bytes, and returns a new object or null.
        let parsed = unsafe { Owned::new(parse(null_mut(), &mut next, length), free) };
        parsed.filter(|_| next == der.as_ptr_range().end)
    }

    fn get(&self) -> *mut T {
        self.0.as_ptr()
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: the constructors require that the object is ours and that this function frees it.
        unsafe { (self.1)(self.get()) }
    }
}

/// The serial numbers in a DER revocation list, or `None` if it is malformed.
pub fn revoked_serials(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    // SAFETY: the list owns its entries and their serial numbers, and outlives the copying.
    unsafe {
        let list = Owned::parse(der, sys::d2i_X509_CRL, sys::X509_CRL_free)?;
        let entries = items(sys::X509_CRL_get_REVOKED(list.get()).cast());
        let serials = entries.into_iter().map(|entry| sys::X509_REVOKED_get0_serialNumber(entry));
        Some(serials.map(|serial| string_bytes(serial)).collect())
    }
}

/// The elements of a stack, which keeps owning them.
///
/// # Safety
/// `stack` is null or a valid stack of `T`.
unsafe fn items<T>(stack: *const sys::OPENSSL_STACK) -> Vec<*mut T> {
    // SAFETY: a null stack has no elements, and every index is below the count.
    unsafe {
        (0..sys::OPENSSL_sk_num(stack)).map(|at| sys::OPENSSL_sk_value(stack, at).cast()).collect()
    }
}

/// The content of a string, or the magnitude of an integer.
///
/// # Safety
/// `string` is valid.
unsafe fn string_bytes(string: *const sys::ASN1_STRING) -> Vec<u8> {
    // SAFETY: the string holds as many bytes as it reports.
    unsafe { copy(sys::ASN1_STRING_get0_data(string), sys::ASN1_STRING_length(string) as usize) }
}

/// The output of `write`, or `None` if it fails.
///
/// # Safety
/// `write` stores a buffer of AWS-LC's and returns its length, or returns a negative number.
unsafe fn written(write: impl FnOnce(*mut *mut u8) -> c_int) -> Option<Vec<u8>> {
    let mut buffer = null_mut();
    let length = usize::try_from(write(&mut buffer)).ok()?;
    // SAFETY: the buffer is ours and holds `length` bytes.
    unsafe {
        let buffer = Owned::new(buffer.cast(), sys::OPENSSL_free)?;
        Some(copy(buffer.get().cast(), length))
    }
}

/// # Safety
/// `bytes` is null or points to `length` bytes.
unsafe fn copy(bytes: *const u8, length: usize) -> Vec<u8> {
    if bytes.is_null() {
        return Vec::new();
    }
    // SAFETY: the caller guarantees the length.
    unsafe { std::slice::from_raw_parts(bytes, length) }.to_vec()
}
