//! Reads and sets the CPUs that a thread may run on.
//!
//! The usual `cpu_set_t` has 1,024 bits. A kernel with more possible CPUs refuses to fill it, however
//! few of them are present.
//!
//! Source: sched_setaffinity(2), "Handling systems with large CPU affinity masks".

use std::io;

use libc::c_ulong;
use rustix::process::Pid;

/// Four times as many as Linux can be built for.
const CPUS_MAX: usize = 32_768;
const WORD_BITS: usize = c_ulong::BITS as usize;

type Mask = [c_ulong; CPUS_MAX / WORD_BITS];

/// The CPUs of `thread`, or of the calling one, in ascending order.
pub fn get(thread: Option<Pid>) -> io::Result<Vec<usize>> {
    get_mask(thread).map(|mask| cpus_in(&mask))
}

/// Confines `thread`, or the calling one, to `cpus`, which come from [`get`].
pub fn set(thread: Option<Pid>, cpus: &[usize]) -> io::Result<()> {
    set_mask(thread, &mask_of(cpus))
}

/// Gives `thread`, or the calling one, the CPUs of `model`. It allocates nothing.
pub fn copy(model: Pid, thread: Option<Pid>) -> io::Result<()> {
    set_mask(thread, &get_mask(Some(model))?)
}

fn get_mask(thread: Option<Pid>) -> io::Result<Mask> {
    let (mut mask, id) = (mask_of(&[]), Pid::as_raw(thread));
    // SAFETY: the call writes at most the given size, and a `cpu_set_t` is an array of these words.
    let outcome =
        unsafe { libc::sched_getaffinity(id, size_of::<Mask>(), mask.as_mut_ptr().cast()) };
    if outcome == 0 { Ok(mask) } else { Err(io::Error::last_os_error()) }
}

fn set_mask(thread: Option<Pid>, mask: &Mask) -> io::Result<()> {
    let id = Pid::as_raw(thread);
    // SAFETY: the call reads at most the given size, and a `cpu_set_t` is an array of these words.
    let outcome = unsafe { libc::sched_setaffinity(id, size_of::<Mask>(), mask.as_ptr().cast()) };
    if outcome == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn mask_of(cpus: &[usize]) -> Mask {
    let mut mask = [0; CPUS_MAX / WORD_BITS];
    cpus.iter().for_each(|cpu| mask[cpu / WORD_BITS] |= 1 << (cpu % WORD_BITS));
    mask
}

fn cpus_in(mask: &Mask) -> Vec<usize> {
    let words = mask.iter().rposition(|word| *word != 0).map_or(0, |last| last + 1);
    (0..words * WORD_BITS)
        .filter(|cpu| mask[cpu / WORD_BITS] >> (cpu % WORD_BITS) & 1 == 1)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mask_holds_cpus_beyond_1024() {
        let cpus = [0, 63, 64, 1024, 8191];
        assert_eq!(cpus_in(&mask_of(&cpus)), cpus);
    }
}
