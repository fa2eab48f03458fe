//! Configures name resolution in a statically linked binary.
//!
//! A static glibc contains the `files` and `dns` sources. It would load any other source that
//! `/etc/nsswitch.conf` names from the host's shared libraries, which may belong to another glibc
//! release and crash the process. Release builds of etcd use the same two sources.

use std::ffi::{c_char, c_int};

unsafe extern "C" {
    fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
}

/// Makes host names resolve through `/etc/hosts` and DNS only. Call it before the first lookup.
pub fn restrict_sources() {
    // SAFETY: both arguments are NUL-terminated strings that live as long as the process.
    let result = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
    assert_eq!(result, 0, "glibc knows the hosts database and both sources");
}
