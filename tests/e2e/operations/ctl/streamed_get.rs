//! Tests `corestone ctl get --stream`.

use std::io::Read;

use kit::tool::{Tool, member, spawn};

#[test]
fn a_stream_prints_what_a_get_prints() {
    let member = member(&[]);
    let ctl = Tool::ctl(&member);
    ctl.ok("keyspace create wide --shards=2");
    for ctl in [ctl.with("--keyspace=wide"), ctl] {
        for key in ["b", "c", "a"] {
            ctl.ok(&format!("put {key} < {}", key.repeat(150_000)));
        }
        for flags in ["--limit=2", "-w json", "-w protobuf", "--order=DESCEND", "--sort-by=VALUE"] {
            let line = format!("get a z {flags}");
            assert!(ctl.ok(&line) == ctl.ok(&format!("{line} --stream")), "{line}");
        }
    }
}

#[test]
fn a_range_beyond_the_budget_is_printed_as_it_arrives() {
    const KEYS: usize = 20;
    let mut member = member(&["--cores=1", "--response-memory-bytes=16777216"]);
    let (ctl, value) = (Tool::ctl(&member), "v".repeat(1 << 20));
    for key in 0..KEYS {
        ctl.ok(&format!("put k{key} < {value}"));
    }
    ctl.fails("get k l", 1, "memory");
    assert!(ctl.ok("get k l --stream --print-value-only") == format!("{value}\n").repeat(KEYS));
    // The full pipe stops the command, which has printed a key before it has received the last.
    let mut reader = spawn(&mut ctl.command(["get", "k", "l", "--stream"]));
    reader.stdout.as_mut().unwrap().read_exact(&mut [0; 2]).unwrap();
    member.kill();
    let output = reader.wait_with_output().unwrap();
    assert!(output.status.code() == Some(1) && output.stdout.len() < KEYS << 20);
}
