//! Tests etcd API compatibility against real processes. Most tests run three times with the same
//! expected responses: on corestone with io_uring, on corestone with its portable I/O driver, and
//! on etcd if it is installed.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

mod auth;
mod backup;
mod binary;
mod crash;
mod differential;
mod etcdctl;
mod gateway;
mod identity;
mod import;
mod large_values;
mod lifecycle;
mod load;
mod misdirected;
mod normalize;
mod restored;
mod script;
mod server_names;
mod shutdown;
mod tls;
mod websocket;

use std::time::Duration;

use kit::process::{IoDriver, Program, etcd as real_etcd, uring};
use kit::runtime::block_on;
use kit::wait::Wait;

/// Defines each listed test once per program, in the modules `portable`, `uring` and `real_etcd`.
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
        mod real_etcd {
            $(#[test] fn $name() {
                super::real_etcd().iter().for_each(super::case::$name);
            })+
        }
        mod case {
            use super::*;
            $(pub fn $name($program: &Program) $body)+
        }
    };
}

tests! {
    fn absent_learner(program) { lifecycle::absent_learner(program) }
    fn auth(program) { script::check("auth", program) }
    fn auth_in_backups(program) { auth::check_backup(program) }
    fn backup(program) { backup::check(program) }
    fn compaction(program) { script::check("compaction", program) }
    fn concurrency(program) { script::check("concurrency", program) }
    fn etcdctl_3_4(program) { etcdctl::check("3.4", program) }
    fn etcdctl_3_7(program) { etcdctl::check("3.7", program) }
    fn fragments(program) { load::fragments(program) }
    fn gateway(program) { script::check("gateway", program) }
    fn gateway_fields(program) { gateway::fields(program) }
    fn gateway_streams(program) { gateway::streams(program) }
    fn gateway_disabled(program) { gateway::disabled(program) }
    fn probes_without_peers(program) { gateway::probes_without_peers(program) }
    fn http(program) { script::check("http", program) }
    fn identity_by_certificate(program) { identity::by_certificate(program) }
    fn identity_by_external_token(program) { identity::by_external_token(program) }
    fn identity_by_signed_token(program) { identity::by_signed_token(program) }
    fn keep_alive(program) { lifecycle::keep_alive(program) }
    fn kill_under_load(program) { crash::kill_under_load(program) }
    fn kubernetes(program) { script::check("kubernetes", program) }
    fn kv(program) { script::check("kv", program) }
    fn large_value(program) { large_values::check(program) }
    fn lock_timeout(program) { lifecycle::lock_timeout(program) }
    fn lease(program) { script::check("lease", program) }
    fn maintenance(program) { script::check("maintenance", program) }
    fn lock_without_lease(program) { lifecycle::lock_without_lease(program) }
    fn many_keys_of_a_lease(program) { load::many_keys_of_a_lease(program) }
    fn many_watches(program) { load::many_watches(program) }
    fn oversized(program) { lifecycle::oversized(program) }
    fn pause(program) { lifecycle::pause(program) }
    fn progress_notifications(program) { lifecycle::progress_notifications(program) }
    fn quota(program) { lifecycle::quota(program) }
    fn rare_fields(program) { script::check("rare_fields", program) }
    fn restart(program) { lifecycle::restart(program) }
    fn slow_reader(program) { load::slow_reader(program) }
    fn shutdown(program) { shutdown::check(program) }
    fn tls(program) { tls::check(program) }
    fn tls_options(program) { tls::check_options(program) }
    fn tls_of_peers(program) { tls::check_peers(program) }
    fn tls_self_signed(program) { tls::check_self_signed(program) }
    fn txn(program) { script::check("txn", program) }
    fn watch(program) { script::check("watch", program) }
    fn websocket_streams(program) { websocket::streams(program) }
    fn websocket_tokens(program) { websocket::tokens(program) }
}

/// Runs the scripts through each member of a three-member cluster. Leader and followers must agree.
mod three_members {
    use super::{IoDriver, Program, etcdctl, script};

    const PROGRAM: Program = Program::Corestone(IoDriver::Auto);

    macro_rules! scripts {
        ($($name:ident without $cases:expr;)+) => {
            $(#[test] fn $name() {
                script::check_each_of_three(stringify!($name), &PROGRAM, &$cases);
            })+
        };
    }

    scripts! {
        auth without [];
        compaction without [];
        concurrency without [];
        // This case expects a one-member cluster.
        gateway without ["the member"];
        http without [];
        kubernetes without [];
        kv without [];
        lease without [];
        // These cases expect a one-member cluster.
        maintenance without ["members", "leadership"];
        rare_fields without [];
        txn without [];
        watch without [];
    }

    #[test]
    fn etcdctl_3_4() {
        etcdctl::check_each_of_three("3.4", &PROGRAM);
    }

    #[test]
    fn etcdctl_3_7() {
        etcdctl::check_each_of_three("3.7", &PROGRAM);
    }
}

#[test]
fn the_binary_protocol_checks_passwords() {
    binary::check_passwords();
}

#[test]
fn the_binary_protocol_checks_certificates() {
    binary::check_certificates();
}

#[test]
fn a_websocket_carries_unary_calls() {
    [portable()].into_iter().chain(uring()).for_each(|program| websocket::unary_calls(&program));
}

#[test]
fn a_cluster_is_restored_from_a_backup() {
    backup::check_cluster();
}

#[test]
fn revoked_tokens_stay_revoked_after_a_restore() {
    restored::for_each_source(restored::check_tokens);
}

#[test]
fn a_watch_from_the_revision_of_a_backup_sees_its_deletions() {
    restored::for_each_source(restored::check_watch);
}

#[test]
fn large_values_are_replicated_repaired_and_sent_in_snapshots() {
    large_values::check_cluster();
}

#[test]
fn a_backup_is_restored_onto_a_mount_point() {
    backup::check_mounted();
}

#[test]
fn a_tls_server_name_chooses_a_keyspace() {
    server_names::check(&portable());
}

#[test]
fn a_connection_for_one_keyspace_refuses_the_host_of_another() {
    block_on(misdirected::check(&portable()));
}

#[test]
fn a_watch_that_is_behind_may_resume_after_each_header_of_the_gateway() {
    websocket::check_headers(&portable());
}

#[test]
fn unread_backups_are_bounded() {
    backup::check_bounds();
}

#[test]
fn random_requests_get_the_same_responses_as_from_etcd() {
    differential::check();
}

fn portable() -> Program {
    Program::Corestone(IoDriver::Portable)
}

/// How long to wait for one response on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
const WAIT: Wait = Wait::up_to(TIMEOUT);

#[test]
fn tokens_and_role_changes_take_effect_on_every_member() {
    auth::check_cluster();
}
