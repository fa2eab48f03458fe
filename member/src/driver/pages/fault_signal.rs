//! Handles SIGBUS, which the kernel raises when it cannot read a page of the memory-mapped B+tree
//! file.
//!
//! A fault during the computation of a page checksum becomes an ordinary read error (see
//! `checked_read`). On any other fault, the handler logs the number of the unreadable page and ends
//! the process.
//!
//! Invariants:
//! - The handler uses only async-signal-safe operations.
//!
//! Source: signal-safety(7).

use std::sync::atomic::{AtomicUsize, Ordering};

use engine::page::map::PAGE_SIZE_BYTES;

/// The start address and size of each registered map. A start of 0 marks a free entry.
static MAPS: [[AtomicUsize; 2]; MAPS_MAX] =
    [const { [AtomicUsize::new(0), AtomicUsize::new(0)] }; MAPS_MAX];
/// Two for each store, because a replaced map lives on for a while. A fault in any further map is
/// logged without a page number.
const MAPS_MAX: usize = 2 * (api::keyspace::GROUPS_MAX as usize + 128);

/// Registers a map, so that a fault in it is logged with its page number, and installs the handler.
pub fn register_map(base: *const u8, size_bytes: usize) {
    for [begin, size] in MAPS.iter().filter(|[begin, _]| begin.load(Ordering::Relaxed) == 0) {
        let order = Ordering::SeqCst;
        if begin.compare_exchange(0, base.addr(), order, order).is_ok() {
            size.store(size_bytes, order);
            break;
        }
    }
    // SAFETY: an all-zero sigaction is a valid one.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = on_fault as *const () as usize;
    action.sa_flags = libc::SA_SIGINFO;
    // SAFETY: the handler only reads atomics, maps memory, writes to a file descriptor and ends the
    // process, all of which is allowed in a signal handler (signal-safety(7)).
    unsafe { libc::sigaction(libc::SIGBUS, &action, std::ptr::null_mut()) };
}

/// Unregisters a map before it is unmapped.
pub fn unregister_map(base: *const u8) {
    let is_found = |[begin, _]: &&[AtomicUsize; 2]| begin.load(Ordering::SeqCst) == base.addr();
    if let Some([begin, size]) = MAPS.iter().find(is_found) {
        size.store(0, Ordering::SeqCst);
        begin.store(0, Ordering::SeqCst);
    }
}

extern "C" fn on_fault(_: libc::c_int, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
    // SAFETY: with SA_SIGINFO the kernel passes a valid siginfo; SIGBUS has an address.
    let address = unsafe { (*info).si_addr() }.addr();
    if super::checked_read::recover_from_fault(address) {
        return;
    }
    let page = MAPS.iter().find_map(|[begin, size]| {
        let offset = address.checked_sub(begin.load(Ordering::SeqCst))?;
        (offset < size.load(Ordering::SeqCst)).then_some(offset / PAGE_SIZE_BYTES)
    });
    let mut line = [0_u8; 128];
    let size = render_fault(&mut line, page);
    // SAFETY: the buffer is valid for `size` bytes; both calls are async-signal-safe.
    unsafe {
        libc::write(2, line.as_ptr().cast(), size);
        libc::_exit(1)
    }
}

/// Formats the fatal log line without allocating, which a signal handler must not do.
fn render_fault(line: &mut [u8; 128], page: Option<usize>) -> usize {
    let mut size = 0;
    let mut put = |bytes: &[u8]| {
        line[size..size + bytes.len()].copy_from_slice(bytes);
        size += bytes.len();
    };
    match page {
        Some(mut page) => {
            put(b"{\"level\":\"error\",\"msg\":\"a mapped page cannot be read\",\"page\":");
            let mut digits = [0_u8; 20];
            let mut start = digits.len();
            loop {
                start -= 1;
                digits[start] = b'0' + u8::try_from(page % 10).unwrap_or(0);
                page /= 10;
                if page == 0 {
                    break;
                }
            }
            put(&digits[start..]);
            put(b"}\n");
        }
        None => put(b"{\"level\":\"error\",\"msg\":\"SIGBUS outside the page file\"}\n"),
    }
    size
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fatal_log_line_names_the_page() {
        let mut line = [0; 128];
        let size = render_fault(&mut line, Some(1_234_567_890));
        let value: serde_json::Value = serde_json::from_slice(&line[..size]).unwrap();
        assert_eq!(value["page"], 1_234_567_890);
        let size = render_fault(&mut line, Some(usize::MAX));
        assert!(line[..size].ends_with(b"18446744073709551615}\n"));
    }
}
