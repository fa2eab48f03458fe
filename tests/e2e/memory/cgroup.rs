//! Tests that a member's memory budget for responses (`--response-memory-bytes`) defaults to an
//! eighth of the cgroup's memory limit.
//!
//! The member runs in its own mount namespace, where a tmpfs covers the cgroup hierarchy and holds
//! a fake limit. The machine's real cgroups are not changed.

use std::process::{Command, Stdio};

use kit::process::CommandHook;
use kit::runtime::block_on_within;
use kit::skip;

use crate::TEST_TIMEOUT;
use crate::capped::{Capped, GROWTH_BYTES_MAX, TOO_LARGE, assert_fails, free_large_buffers, list};

/// Puts a limit of 64 MiB on the root of each mounted hierarchy that can have one. The root is the
/// member's own cgroup or an ancestor of it.
const SET_LIMIT: &str = r#"
    set -e
    findmnt -rno TARGET -t "$TYPE" ${OPTION:+-O "$OPTION"} | {
        read -r root
        mount -t tmpfs none "$root"
        echo 67108864 > "$root/$FILE"
    }
    exec "$@""#;

fn in_namespace(variables: [(&str, &str); 3]) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "sh", "-c", SET_LIMIT, "sh"]).envs(variables);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

const V1: [(&str, &str); 3] =
    [("TYPE", "cgroup"), ("OPTION", "memory"), ("FILE", "memory.limit_in_bytes")];
const V2: [(&str, &str); 3] = [("TYPE", "cgroup2"), ("OPTION", ""), ("FILE", "memory.max")];

fn wrap(command: &mut Command, variables: [(&str, &str); 3]) {
    let mut wrapped = in_namespace(variables);
    wrapped.arg(command.get_program()).args(command.get_args());
    free_large_buffers(&mut wrapped);
    *command = wrapped;
}

fn check(variables: [(&str, &str); 3], prepare: CommandHook) {
    if !in_namespace(variables).arg("true").output().is_ok_and(|output| output.status.success()) {
        return skip(&format!("{} is unavailable in a mount namespace", variables[0].1));
    }
    block_on_within(TEST_TIMEOUT, async {
        let mut capped = Capped::start_only_with(&["--pin=false"], prepare).await;
        capped.fill(40).await;
        capped.cap();
        assert_fails(capped.client.range(list(33)).await, TOO_LARGE);
        assert_eq!(capped.client.range(list(30)).await.unwrap().kvs.len(), 30);
        capped.assert_grew_at_most(GROWTH_BYTES_MAX).await;
    });
}

#[test]
fn the_budget_follows_the_limit_of_cgroup_v1() {
    check(V1, |command| wrap(command, V1));
}

#[test]
fn the_budget_follows_the_limit_of_cgroup_v2() {
    check(V2, |command| wrap(command, V2));
}
