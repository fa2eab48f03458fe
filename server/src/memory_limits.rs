//! Lets the process start under a limit on its address space (`ulimit -v`) or its data (`ulimit -d`), and
//! names such a limit when it may be too low.
//!
//! Both limits count memory that is merely reserved. By default, mimalloc reserves 1 GiB at its first
//! allocation, which can leave nothing for the threads' stacks.
//!
//! Source: getrlimit(2).

use mimalloc::sys::{
    mi_option_arena_eager_commit, mi_option_arena_reserve, mi_option_page_commit_on_demand,
};
use rustix::process::{Resource, getrlimit};

/// Under a limit on address space, the allocator first reserves this much at a time.
const ARENA_KIB: i32 = 64 << 10;
/// A member with 64 cores starts within this limit, so a higher one is not worth a warning.
const AMPLE_BYTES: u64 = 4 << 30;

/// Rust's runtime allocates before `main`, so the loader has to call the function.
// SAFETY: this section lists functions with the C calling convention, which the loader calls once. The
// function needs nothing of Rust's runtime: it neither allocates nor panics.
#[unsafe(link_section = ".init_array")]
#[used]
static BEFORE_MAIN: extern "C" fn() = reserve_less_under_limits;

extern "C" fn reserve_less_under_limits() {
    if getrlimit(Resource::As).current.is_some() {
        mimalloc::option_set(mi_option_arena_reserve, ARENA_KIB.into());
        // glibc would reserve 64 MiB for each thread, although only C code allocates from it.
        #[cfg(target_env = "gnu")]
        // SAFETY: the call only sets a parameter, and no other thread exists yet.
        unsafe {
            libc::mallopt(libc::M_ARENA_MAX, 1);
        }
    }
    // Reserved memory counts as data only once it is writable.
    if getrlimit(Resource::Data).current.is_some() {
        mimalloc::option_set(mi_option_arena_eager_commit, 0);
        mimalloc::option_set(mi_option_page_commit_on_demand, 1);
    }
}

/// A warning that names each limit which may be too low for a member, if there is one.
pub fn warning() -> Option<String> {
    let limits = [
        (Resource::As, "address space", "ulimit -v or LimitAS="),
        (Resource::Data, "data", "ulimit -d or LimitDATA="),
    ];
    let describe = |(resource, name, setting)| {
        let limit_bytes = getrlimit(resource).current.filter(|limit| *limit < AMPLE_BYTES)?;
        Some(format!("{} MiB of {name} ({setting})", limit_bytes >> 20))
    };
    let low: Vec<String> = limits.into_iter().filter_map(describe).collect();
    (!low.is_empty()).then(|| {
        format!(
            "the process is limited to {}; if it cannot start a thread or allocate memory, raise \
             that limit",
            low.join(" and ")
        )
    })
}
