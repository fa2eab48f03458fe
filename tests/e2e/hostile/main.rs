//! Tests real members with bad input and in hostile environments: malformed bytes, abusive
//! connections, corrupt files, full disks and restricted kernels.
//!
//! Each test checks that the fault produces a clear error, that the member keeps serving other
//! clients or logs why it cannot, and that no acknowledged write is lost or altered.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

mod bytes;
mod certificates;
mod cold_store;
mod connections;
mod corrupt_pages;
mod corrupt_wal;
mod descriptors;
mod directory;
mod disk;
mod failed_writes;
mod full_file_system;
mod hung_disk;
mod kernel;
mod lone_member;
mod lost_files;
mod no_fsync;
mod page_cache;
mod power_cut;
mod process_list;
mod secrets;
mod threads;
mod unreadable_pages;
mod witness;

use std::net::TcpStream;
use std::time::Duration;

use full_file_system::{DEFAULT_RESERVE, LARGE_RESERVE};
use kit::http;
use kit::process::{IoDriver, Member, Program, uring};
use kit::wait::Wait;

/// Defines each listed test once per I/O driver, in the modules `portable` and `uring`.
macro_rules! tests {
    ($(fn $name:ident($program:ident) $body:block)+) => {
        mod portable {
            $(#[test] fn $name() {
                super::case::$name(&super::portable());
            })+
        }
        mod uring {
            $(#[test] fn $name() {
                super::uring().iter().for_each(super::case::$name);
            })+
        }
        mod case {
            use super::*;
            $(pub fn $name($program: &Program) $body)+
        }
    };
}

tests! {
    fn connections_by_the_thousand(program) { connections::thousands(program) }
    fn damaged_pages(program) { corrupt_pages::flipped_bytes(program) }
    fn deleted_directory(program) { lost_files::last_copy(program) }
    fn failed_page_write_on_btrfs(program) { failed_writes::of_the_page_file(program, "btrfs") }
    fn failed_page_write_on_ext4(program) { failed_writes::of_the_page_file(program, "ext4") }
    fn failed_page_write_on_xfs(program) { failed_writes::of_the_page_file(program, "xfs") }
    fn failed_wal_write_on_btrfs(program) { failed_writes::of_the_wal(program, "btrfs") }
    fn failed_wal_write_on_ext4(program) { failed_writes::of_the_wal(program, "ext4") }
    fn failed_wal_write_on_xfs(program) { failed_writes::of_the_wal(program, "xfs") }
    fn full_disk(program) { disk::full(program) }
    fn full_btrfs(program) { full_file_system::check(program, "btrfs", LARGE_RESERVE) }
    fn full_ext4(program) { full_file_system::check(program, "ext4", LARGE_RESERVE) }
    fn full_xfs(program) { full_file_system::check(program, "xfs", LARGE_RESERVE) }
    fn garbage(program) { bytes::garbage(program) }
    fn half_open_connections(program) { connections::half_open(program) }
    fn hung_disk_under_cold_reads(program) { hung_disk::cold_reads(program) }
    fn hung_disk_under_writes(program) { hung_disk::writes(program) }
    fn page_file_truncated(program) { unreadable_pages::truncated(program) }
    fn page_read_error(program) { unreadable_pages::read_error(program) }
    fn large_requests_allowed(program) { bytes::large_requests_allowed(program) }
    fn login_without_descriptors(program) { descriptors::login(program) }
    fn no_fsync(program) { no_fsync::keeps_writes(program) }
    fn oversized_frames(program) { bytes::oversized(program) }
    fn power_cut_under_fuse(program) { power_cut::check(program, power_cut::Layer::Fuse) }
    fn power_cut_under_overlayfs(program) { power_cut::check(program, power_cut::Layer::Overlay) }
    fn slow_reader_of_a_big_watch(program) { connections::slow_reader(program) }
    fn http_clients_on_the_peer_port(program) { connections::http_clients_on_the_peer_port(program) }
    fn threads_are_refused(program) { threads::refused_while_serving(program) }
    fn threads_under_a_task_limit(program) { threads::within_a_limit(program) }
    fn pin_is_refused(program) { kernel::refused_pin(program) }
    fn wal_flipped_in_its_middle(program) { corrupt_wal::middle(program) }
    fn wal_torn_at_its_end(program) { corrupt_wal::tail(program) }
    fn worker_threads(program) { threads::workers_are_not_pinned(program) }
    fn writes_into_a_corrupt_leaf(program) { corrupt_pages::writes(program) }
    fn wrong_versions(program) { bytes::wrong_versions(program) }
}

/// Both drivers write pages in the same way.
#[test]
fn power_cut_during_a_long_interval() {
    power_cut::during_a_long_interval(&portable());
}

#[test]
fn full_file_systems_with_a_small_reserve() {
    for file_system in ["btrfs", "ext4", "xfs"] {
        full_file_system::check(&portable(), file_system, DEFAULT_RESERVE);
    }
}

fn portable() -> Program {
    Program::Corestone(IoDriver::Portable)
}

/// `host:port` of etcd's API.
fn client_endpoint(member: &Member) -> String {
    member.client_url().trim_start_matches("http://").to_owned()
}

/// Opens a connection with read and write timeouts.
fn dial(endpoint: &str) -> TcpStream {
    let socket = TcpStream::connect(endpoint).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    socket.set_write_timeout(Some(TIMEOUT)).unwrap();
    socket
}

/// Adds the user root with this password at `url` and turns authentication on.
fn enable_auth(url: &str, password: &str) {
    for (path, json) in [
        ("user/add", format!(r#"{{"name":"root","password":"{password}"}}"#)),
        ("user/grant", r#"{"user":"root","role":"root"}"#.to_owned()),
        ("enable", "{}".to_owned()),
    ] {
        let response = http::post(url, &format!("/v3/auth/{path}"), "", &json).text;
        assert!(response.contains("200 OK"), "{path}: {response}");
    }
}

/// How long to wait for one response on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
const WAIT: Wait = Wait::up_to(TIMEOUT);
