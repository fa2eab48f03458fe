//! Tests members whose machine has too little for their cores.

use std::io::Write;
use std::net::TcpStream;
use std::process::{Command, Stdio};

use corestone_client::{Client, KeyspaceOptions, Options};
use engine::wal::limits::SEGMENT_SIZE_BYTES;
use kit::process::{Cluster, IoDriver, Member, Program};
use kit::runtime::block_on;

use super::site::{KEYS, Site, WAIT, connect, count_keys, ctl, files_of};
use crate::TIMEOUT;
use crate::capped::{assert_fails, key, list};

const PROGRAM: Program = Program::Corestone(IoDriver::Auto);
const FILES_LIMIT: u64 = 500;

fn limit_files(command: &mut Command) {
    let mut limited = Command::new("sh");
    limited.args(["-c", &format!(r#"ulimit -n {FILES_LIMIT} && exec "$0" "$@""#)]);
    limited.arg(command.get_program()).args(command.get_args());
    limited.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    *command = limited;
}

#[test]
fn an_estimate_refuses_a_new_member_and_only_warns_an_existing_one() {
    let mut member = Member::unstarted(&PROGRAM, &["--cores=32"]);
    member.set_command_hook(limit_files);
    let shortage = "needs 507 open files and can have 500; raise its limit";
    assert_fails(member.try_restart().map_err(|error| format!("{error:?}")), shortage);
    member.add_flag("--cores=1");
    member.restart();
    member.kill();
    member.add_flag("--cores=32");
    member.restart();
    assert!(member.log().contains(shortage));
    ctl(&member, "put key value").unwrap();
}

#[test]
fn more_cores_than_the_volume_holds_are_refused_before_a_keyspace_moves() {
    let Some(mut site) = Site::new(1, 100) else { return };
    site.member.restart();
    ctl(&site.member, "keyspace create wide --shards=16").unwrap();
    assert_eq!(count_keys(&site.member), 0);
    site.member.kill();
    site.member.add_flag("--cores=16");
    assert_fails(
        site.member.try_restart().map_err(|error| format!("{error:?}")),
        "needs 376 MiB of disk space",
    );
    assert!(!site.member.data_directory().join("wal-1").exists());
}

#[test]
fn a_keyspace_that_the_volume_cannot_hold_is_refused_to_any_client() {
    let Some(mut site) = Site::new(16, 300) else { return };
    site.member.restart();
    let shortage = "needs 376 MiB of disk space for its WALs";
    assert_fails(ctl(&site.member, "keyspace create wide --shards=16"), shortage);
    block_on(async {
        let client = crate::capped::connect(&site.member).await;
        let shards = |shards| KeyspaceOptions { shards, ..KeyspaceOptions::default() };
        assert_fails(client.keyspace_create("wide", shards(16)).await, shortage);
        client.keyspace_create("wide", shards(4)).await.unwrap();
    });
}

#[test]
fn creating_a_keyspace_checks_the_other_members_and_names_unused_cpus() {
    let mut cluster = Cluster::unstarted(&PROGRAM, 2, &["--cores=1"]);
    cluster.member(1).set_command_hook(limit_files);
    cluster.bootstrap().unwrap();
    let shortage = format!("member {} needs 686 open files", cluster.member(1).name());
    assert_fails(ctl(cluster.member(0), "keyspace create wide --shards=200"), &shortage);
    let notes = ctl(cluster.member(0), "keyspace create wide --shards=2").unwrap();
    let has_more = 1 < std::thread::available_parallelism().unwrap().get();
    assert!(notes.contains("runs the 2 shards on 1 of its") || !has_more, "{notes}");
}

#[test]
fn clients_give_way_to_the_connections_of_peers_with_other_cores() {
    let mut cluster = Cluster::unstarted(&PROGRAM, 3, &["--cores=11", "--election-timeout=3000"]);
    cluster.member(0).add_flag("--cores=4");
    cluster.member(0).set_command_hook(limit_files);
    cluster.bootstrap().unwrap();
    ctl(cluster.member(0), "keyspace create wide --shards=44").unwrap();
    assert_eq!(count_keys(cluster.member(0)), 0);
    cluster.member(2).kill();
    let address = cluster.client_url(0).replace("http://", "");
    let open = |_| {
        let mut client = TcpStream::connect(&address).unwrap();
        // The member may have closed it already.
        let _ = client.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n");
        client
    };
    let _clients: Vec<_> = (0..300).map(open).collect();
    assert!(cluster.member(0).log().wait_for("rejecting clients", TIMEOUT).is_some());
    cluster.member(2).restart();
    ctl(cluster.member(2), "cluster check --wait=60s").unwrap();
    assert!(cluster.member(0).log().wait_for("other members need their file", TIMEOUT).is_some());
    WAIT.until("clients give way", || files_of(cluster.member(0)) < FILES_LIMIT - 32);
    assert!(cluster.member(0).is_running());
}

#[test]
fn more_cores_do_not_lower_the_largest_list_of_a_fixed_keyspace() {
    let mut member =
        Member::unstarted(&PROGRAM, &["--cores=16", "--response-memory-bytes=16777216"]);
    let address = member.keyspace_url();
    member.add_fixed_keyspace("events");
    member.add_flag("--listen-keyspace-urls=events=http://127.0.0.1:0");
    member.add_flag(&format!("--listen-keyspace-binary-urls=events={address}"));
    member.restart();
    assert!(member.log().wait_for("ready to serve clients of the keyspace", TIMEOUT).is_some());
    block_on(async {
        let options = Options { request_timeout: TIMEOUT, ..Options::new([address]) };
        let client = Client::connect_with(options).await.unwrap();
        for number in 0..28 {
            client.put(key(number), vec![7; 256 << 10]).await.unwrap();
        }
        assert_eq!(client.range(list(0)).await.unwrap().kvs.len(), 28);
    });
}

/// Release 0.2.0 prepared a large segment in each WAL at once, and ended when the volume was full.
#[test]
fn a_member_starts_on_a_volume_that_unused_segments_have_filled() {
    for (cores, next_cores, keys) in [(16, 16, 0), (16, 1, 0), (8, 8, KEYS)] {
        let Some(mut site) = Site::serving(cores, 700) else { return };
        let member = &mut site.member;
        block_on(async {
            let client = connect(member).await;
            for key in 0..keys {
                client.put(key.to_string(), "first").await.unwrap();
            }
        });
        member.kill();
        for wal in (0..cores).map(|host| member.data_directory().join(format!("wal-{host}"))) {
            let names = wal.read_dir().unwrap().map(|it| it.unwrap().file_name());
            let ids = names
                .filter_map(|it| u64::from_str_radix(it.to_str()?.strip_suffix(".wal")?, 16).ok());
            let next = wal.join(format!("{:016x}.wal", ids.max().unwrap() + 1));
            if std::fs::write(&next, vec![0; SEGMENT_SIZE_BYTES as usize]).is_err() {
                std::fs::remove_file(next).unwrap();
            }
        }
        let mut rest = std::fs::File::create(member.data_directory().join("lost+found")).unwrap();
        while rest.write_all(&[0; 4096]).is_ok() {}
        member.add_flag(&format!("--cores={next_cores}"));
        member.restart();
        assert_eq!(count_keys(member), keys);
        rest.set_len(0).unwrap();
        WAIT.until("a put succeeds", || ctl(member, "put second 2").is_ok());
    }
}
