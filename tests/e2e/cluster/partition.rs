//! Tests a network partition that silently drops packets. Each of three members runs in its own
//! network namespace. Requires root and `ip`.
//!
//! A static neighbour entry with an unused MAC address drops the packets, so TCP connections stay
//! open and report no error. The test process can always reach every member.

use std::process::{Command, Stdio};
use std::time::Instant;

use kit::fields::{is_set, list, number, text};
use kit::grpc::{Client, Method};
use kit::process::Cluster;
use kit::runtime::{block_on, new_runtime, with_timeout};
use kit::skip;

use crate::load::{Load, verify};
use crate::query::{assert_same_hash, leader, retry_rpc, rpc, without};
use crate::{corestone, run_exclusively};

const ALL: [usize; 3] = [0, 1, 2];

/// A bridge and a namespace for each member; removed when dropped.
struct Network {
    bridge: String,
    /// The test's process ID, which keeps device names distinct from those of a concurrent run.
    tag: u32,
}

impl Network {
    /// # Errors
    /// The error output of `ip`, for example without root or without network namespaces.
    fn new() -> Result<Network, String> {
        let tag = std::process::id();
        let network = Network { bridge: format!("csb{tag}"), tag };
        ip(&format!("link add {} type bridge", network.bridge))?;
        ip(&format!("addr add {}/24 dev {}", network.host(253), network.bridge))?;
        ip(&format!("link set {} up", network.bridge))?;
        for member in ALL {
            let (space, veth) = (network.namespace(member), network.veth(member));
            ip(&format!("netns add {space}"))?;
            ip(&format!("link add {veth} type veth peer name eth0 netns {space}"))?;
            ip(&format!("link set {veth} master {} up", network.bridge))?;
            let host = network.host_of(member);
            ip(&format!("-n {space} addr add {host}/24 dev eth0"))?;
            ip(&format!("-n {space} link set eth0 up"))?;
            ip(&format!("-n {space} link set lo up"))?;
        }
        Ok(network)
    }

    fn namespace(&self, member: usize) -> String {
        format!("cs{}n{member}", self.tag)
    }

    fn veth(&self, member: usize) -> String {
        format!("cs{}v{member}", self.tag)
    }

    fn host(&self, number: usize) -> String {
        format!("10.213.{}.{number}", self.tag % 250)
    }

    fn host_of(&self, member: usize) -> String {
        self.host(member + 1)
    }

    /// Drops all packets between `member` and the other members, in both directions.
    fn isolate(&self, member: usize) {
        for other in without(&ALL, member) {
            for [from, to] in [[member, other], [other, member]] {
                let (space, host) = (self.namespace(from), self.host_of(to));
                ip(&format!(
                    "-n {space} neigh replace {host} lladdr {UNUSED_MAC} dev eth0 nud permanent"
                ))
                .unwrap();
            }
        }
    }

    /// Removes all partitions.
    fn heal(&self) {
        for member in ALL {
            for other in without(&ALL, member) {
                let (space, host) = (self.namespace(member), self.host_of(other));
                // The entry does not exist for links that were not cut.
                let _ = ip(&format!("-n {space} neigh del {host} dev eth0"));
            }
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Deleting a namespace also deletes the veth pair that has one end in it.
        for member in ALL {
            let _ = ip(&format!("netns del {}", self.namespace(member)));
            let _ = ip(&format!("link del {}", self.veth(member)));
        }
        let _ = ip(&format!("link del {}", self.bridge));
    }
}

fn ip(arguments: &str) -> Result<(), String> {
    let output = Command::new("ip").args(arguments.split(' ')).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("ip: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("ip {arguments}: {}", String::from_utf8_lossy(&output.stderr))),
    }
}

/// Isolates the leader, then a follower. The isolated member serves only serializable reads and
/// closes streams that require a leader. After the partition heals, no write is lost.
#[test]
fn the_minority_of_a_partition_refuses_and_heals() {
    let _guard = run_exclusively();
    let Ok(network) = Network::new().inspect_err(|error| println!("{error}")) else {
        return skip("a network bridge cannot be created");
    };
    let mut cluster = Cluster::unstarted(&corestone(), 3, &[]);
    for member in ALL {
        let (namespace, host) = (network.namespace(member), network.host_of(member));
        cluster.member(member).set_network(&namespace, &host);
    }
    cluster.bootstrap().unwrap();
    let urls: Vec<String> = ALL.iter().map(|&member| cluster.client_url(member)).collect();
    let load = Load::start(&urls, Vec::new());
    for (round, leads) in [true, false].into_iter().enumerate() {
        load.wait_for_new(60);
        let old = leader(&cluster, &ALL);
        let isolated = if leads { old } else { without(&ALL, old)[0] };
        retry_rpc(&urls[isolated], "KV.Put", &format!(r#"key: "p" value: "before {round}""#));
        let runtime = new_runtime();
        let mut watches = runtime.block_on(async {
            let client = Client::lazy(&urls[isolated]);
            let require_leader = vec![("hasleader".to_owned(), "true".to_owned())];
            let mut watches = Vec::new();
            for metadata in [require_leader, Vec::new()] {
                let mut watch = client.open(&Method::named("Watch.Watch"), &metadata);
                watch.send(r#"create_request { key: "p" }"#).await;
                let created = with_timeout(watch.receive()).await.unwrap().unwrap();
                assert!(is_set(&created, "created"));
                watches.push(watch);
            }
            watches
        });
        network.isolate(isolated);
        let begin = Instant::now();
        let majority = without(&ALL, isolated);
        let after = format!(r#"key: "p" value: "after {round}""#);
        let written = retry_rpc(&urls[majority[0]], "KV.Put", &after);
        let written = number(&written, "header.revision");
        println!("cut off the leader: {leads}; the majority writes after {:?}", begin.elapsed());

        assert_refuses(&urls[isolated], &format!("before {round}"));
        // The stream that requires a leader was closed; the other one stays open.
        let cut = runtime.block_on(with_timeout(watches[0].receive())).unwrap().unwrap_err();
        assert_eq!(cut.message(), "etcdserver: no leader", "{cut:?}");
        assert_eq!(cut.code(), tonic::Code::Unavailable);

        network.heal();
        let event = runtime.block_on(with_timeout(watches[1].receive())).unwrap().unwrap();
        let event = &list(&event, "events")[0];
        assert_eq!(number(event, "kv.mod_revision"), written);
        let read = retry_rpc(&urls[isolated], "KV.Range", r#"key: "p""#);
        assert_eq!(text(&list(&read, "kvs")[0], "value"), format!("after {round}"));
    }
    load.wait_for_new(60);
    let records = load.stop();
    verify(&cluster, &ALL, &records);
    assert_same_hash(&cluster, &ALL);
}

/// Asserts that a member without a quorum serves serializable reads and returns etcd's errors
/// otherwise.
fn assert_refuses(url: &str, value: &str) {
    let local = rpc(url, "KV.Range", r#"key: "p" serializable: true"#).unwrap();
    assert_eq!(text(&list(&local, "kvs")[0], "value"), value);
    let [put, read, watch] = block_on(async {
        let client = Client::lazy(url);
        let require_leader = vec![("hasleader".to_owned(), "true".to_owned())];
        let mut watch = client.open(&Method::named("Watch.Watch"), &require_leader);
        let put = client.rpc("KV.Put", r#"key: "q" value: "lost""#);
        let read = client.rpc("KV.Range", r#"key: "q""#);
        let (put, read) = tokio::join!(with_timeout(put), with_timeout(read));
        // By now the member knows that it has no leader.
        watch.send(r#"create_request { key: "p" }"#).await;
        let watch = with_timeout(watch.receive()).await.unwrap();
        [put.unwrap_err(), read.unwrap_err(), watch.unwrap_err()]
    });
    for timed_out in [put, read] {
        assert_eq!(timed_out.code(), tonic::Code::Unavailable, "{timed_out:?}");
        assert!(timed_out.message().starts_with("etcdserver: request timed out"), "{timed_out:?}");
    }
    assert_eq!(watch.message(), "etcdserver: no leader", "{watch:?}");
}

/// A locally administered MAC address that no interface has.
const UNUSED_MAC: &str = "02:00:00:00:00:99";
