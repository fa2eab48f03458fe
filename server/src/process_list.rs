//! Removes secrets from this process's command line, which every user of the host can read.

use std::ffi::{CStr, c_char};
use std::os::unix::ffi::OsStringExt;

use member::base::secrets::mask_command_line;

unsafe extern "C" {
    /// `argv[0]`, in both glibc and musl.
    static program_invocation_name: *mut c_char;
}

/// Overwrites the secrets in the memory that the kernel shows as the command line. Afterwards,
/// `std::env::args` has lost them too. No other thread may run yet.
pub fn hide_secrets() {
    let words: Vec<_> = std::env::args_os().map(OsStringExt::into_vec).collect();
    let mut masked = words.clone();
    mask_command_line(&mut masked);
    if masked == words {
        return;
    }
    // SAFETY: the C library sets the variable before `main`, and nothing changes it. The kernel puts
    // the arguments one behind the other into writable memory, each with its NUL, and further strings
    // behind them. Only a string that equals its argument is overwritten, with as many bytes, and no
    // reference to it is alive.
    unsafe {
        let mut at = program_invocation_name;
        for (word, masked) in words.iter().zip(&masked) {
            if CStr::from_ptr(at).to_bytes() != word {
                return;
            }
            at.copy_from_nonoverlapping(masked.as_ptr().cast(), word.len());
            at = at.add(word.len() + 1);
        }
    }
}
