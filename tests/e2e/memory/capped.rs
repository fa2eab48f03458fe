//! A test fixture that starts a member with a limited heap and a small memory budget for responses,
//! and measures how much its resident memory grows.

use std::process::Command;

use corestone_client::{Client, Options, RangeRequest};
use kit::process::{CommandHook, IoDriver, Member, Program};
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::{MIB, TIMEOUT};

/// The member's `--response-memory-bytes`.
pub const BUDGET_BYTES: usize = 8 * MIB;
/// The budget and its reserve, twice because a response is copied when it is encoded.
pub const GROWTH_BYTES_MAX: usize = 30 * MIB;
/// The size of the values that [`Capped::fill`] writes.
pub const VALUE_BYTES: usize = 256 << 10;

pub const TOO_LARGE: &str = "exceeds the response memory limit";
pub const TOO_MANY: &str = "too many requests";
pub const BUSY: &str = "no memory left";

pub struct Capped {
    pub member: Member,
    /// Speaks the binary protocol.
    pub client: Client,
    /// Resident memory when the cap was set: all of it, and the part that maps files.
    baseline_bytes: (usize, usize),
}

impl Capped {
    /// Later flags override earlier ones, so `flags` can change the budget and the cores.
    pub async fn start(flags: &[&str]) -> Capped {
        Capped::start_with(flags, free_large_buffers).await
    }

    /// Like [`Capped::start`], but lets `prepare` edit the member's command.
    pub async fn start_with(flags: &[&str], prepare: CommandHook) -> Capped {
        let budget = format!("--response-memory-bytes={BUDGET_BYTES}");
        let flags = [&[budget.as_str(), "--cores=1", "--pin=false"], flags].concat();
        Capped::start_only_with(&flags, prepare).await
    }

    /// Starts a member that has no other flags than these.
    pub async fn start_only_with(flags: &[&str], prepare: CommandHook) -> Capped {
        let mut member = Member::unstarted(&Program::Corestone(IoDriver::Auto), flags);
        member.set_command_hook(prepare);
        member.restart();
        let client = connect(&member).await;
        Capped { member, client, baseline_bytes: (0, 0) }
    }

    /// Writes `count` values of [`VALUE_BYTES`] under the prefix `k`.
    pub async fn fill(&mut self, count: usize) {
        // A member refuses writes while 64 MiB of them are uncommitted.
        for numbers in (0..count).collect::<Vec<_>>().chunks(32) {
            let puts = numbers.iter().map(|&number| {
                let (client, value) = (self.client.clone(), vec![number as u8; VALUE_BYTES]);
                async move { client.put(key(number), value).await.unwrap() }
            });
            crate::all(puts).await;
        }
    }

    /// Starts the measurement, and has the kernel end the member if its heap grows far beyond the
    /// budget. That limit counts address space, of which growing buffers reserve more than they touch.
    pub fn cap(&mut self) {
        let id = self.member.process_id();
        let limit = Some((self.status_bytes("VmData:") + 512 * MIB) as u64);
        let limit = Rlimit { current: limit, maximum: None };
        prlimit(Pid::from_raw(id.cast_signed()), Resource::Data, limit).unwrap();
        // Resets the peak of the resident memory.
        std::fs::write(format!("/proc/{id}/clear_refs"), "5").unwrap();
        self.baseline_bytes = (self.status_bytes("VmRSS:"), self.status_bytes("RssFile:"));
    }

    /// Checks that the member still serves, and that its memory never grew by more than `size_bytes`
    /// since [`Capped::cap`]. Pages of its files are left out: the kernel can drop them.
    pub async fn assert_grew_at_most(&self, size_bytes: usize) {
        let (resident_bytes, file_bytes) = self.baseline_bytes;
        let mapped_bytes = self.status_bytes("RssFile:").saturating_sub(file_bytes);
        let grown_bytes = self.status_bytes("VmHWM:").saturating_sub(resident_bytes + mapped_bytes);
        let (grown, allowed) = (grown_bytes / MIB, size_bytes / MIB);
        println!("the member grew by {grown} MiB of {allowed}");
        assert!(grown_bytes <= size_bytes, "the member grew by {grown} MiB, {allowed} are allowed");
        self.client.put("alive", "yes").await.unwrap();
    }

    /// The number of keys with the prefix `k`.
    pub async fn count(&self) -> i64 {
        self.client.range(RangeRequest { count_only: true, ..list(0) }).await.unwrap().count
    }

    /// Host and port of gRPC and the gateway.
    pub fn address(&self) -> String {
        self.member.client_url().replace("http://", "")
    }

    fn status_bytes(&self, name: &str) -> usize {
        status_bytes(&self.member, name)
    }
}

/// A size from the kernel's status of the member's process.
pub fn status_bytes(member: &Member, name: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", member.process_id()));
    let status = status.unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.expect("the member is running").trim().trim_end_matches(" kB");
    kib.parse::<usize>().unwrap() << 10
}

/// Has the allocator return memory to the kernel when it is freed, so that resident memory shows what
/// the member holds. By default it keeps a varying amount of them for reuse.
pub fn free_large_buffers(command: &mut Command) {
    command.env("MIMALLOC_PURGE_DELAY", "0");
}

/// A new connection of the binary protocol.
pub async fn connect(member: &Member) -> Client {
    Client::connect_with(patient_options(member)).await.unwrap()
}

pub fn patient_options(member: &Member) -> Options {
    let (host, port) = member.binary_address();
    Options {
        request_timeout: TIMEOUT,
        connect_timeout: TIMEOUT,
        keep_alive_timeout: TIMEOUT,
        ..Options::new([format!("{host}:{port}")])
    }
}

pub fn key(number: usize) -> String {
    format!("k{number:07}")
}

/// The first `limit` keys with the prefix `k`; 0 is all.
pub fn list(limit: i64) -> RangeRequest<'static> {
    RangeRequest { key: b"k", range_end: b"l", limit, ..RangeRequest::default() }
}

#[track_caller]
pub fn assert_fails<T, E: ToString>(result: Result<T, E>, text: &str) {
    let error = result.err().expect("the call fails").to_string();
    assert!(error.contains(text), "{error}");
}
