//! Tests `bench::cluster` with real members: starting, killing and restarting them, what they use,
//! the evidence that they flush, and the cleanup of a cluster that the benchmark did not start.

use std::path::Path;
use std::time::Duration;

use bench::client::{BlockingClient, Protocol, Security};
use bench::cluster::{
    Certificates, Cluster, LocalOptions, Program, Protection, RemoteOptions, Target, Usage, Verdict,
};
use bench::floor::Floors;
use bench::host::Storage;
use kit::namespace::Namespace;
use kit::process::{Mount, corestone_binary, etcd_binary};
use net::etcd::proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, PutRequest, RequestOp, TxnRequest, request_op,
};

pub fn corestone() -> Program {
    Program::Corestone(corestone_binary().to_owned())
}

pub fn etcd() -> Option<Program> {
    etcd_binary().map(Program::Etcd)
}

fn both() -> impl Iterator<Item = Program> {
    [Some(corestone()), etcd()].into_iter().flatten()
}

/// One plain member.
fn options(program: Program, directory: &Path) -> LocalOptions {
    let (directory, protection) = (directory.to_owned(), Protection::Plain);
    LocalOptions { program, members: 1, cores: 0, directory, protection, flags: Vec::new() }
}

/// `--cacert`, `--cert` and `--key` for a client of these certificates.
pub fn client_flags(certificates: &Certificates) -> [String; 3] {
    let flags = certificates.client_flags();
    [("cacert", flags.cacert), ("cert", flags.cert), ("key", flags.key)]
        .map(|(flag, path)| format!("--{flag}={}", path.unwrap().display()))
}

fn client(cluster: &Cluster, security: &Security) -> BlockingClient {
    BlockingClient::open(&cluster.endpoints(Protocol::Grpc)[0], security).unwrap()
}

/// Data that belongs to another user of a cluster, and must be left as it is.
pub struct ForeignData {
    first_revision: i64,
}

impl ForeignData {
    const LEASE: i64 = 7;

    pub fn write(client: &mut BlockingClient) -> ForeignData {
        client.run(async |it| it.lease_grant(ForeignData::LEASE, 36_000).await).unwrap();
        let first_revision = client.put(b"a", b"old").unwrap();
        client.put(b"a", b"new").unwrap();
        client.run(async |it| it.put(b"z", b"leased", ForeignData::LEASE).await).unwrap();
        ForeignData { first_revision }
    }

    /// Asserts that the cluster holds these keys, their history and their lease, and nothing else.
    pub fn assert_is_all(&self, client: &mut BlockingClient) {
        let keys = [client.get(b"a"), client.get(b"z"), client.count()].map(Result::unwrap);
        assert_eq!(keys, [1, 1, 2]);
        assert_eq!(leases(client), [ForeignData::LEASE]);
        let revision = self.first_revision;
        let old = bench::client::List { key: b"a", revision, ..Default::default() };
        assert_eq!(client.run(async |it| it.list(&old).await).unwrap().keys, 1);
    }
}

pub fn leases(client: &mut BlockingClient) -> Vec<i64> {
    let list: LeaseLeasesResponse =
        client.call("/etcdserverpb.Lease/LeaseLeases", &LeaseLeasesRequest::default()).unwrap();
    list.leases.iter().map(|lease| lease.id).collect()
}

/// The first `members` members of `cluster` as a target, for the load's user.
fn as_target(cluster: &Cluster, members: usize) -> RemoteOptions {
    let endpoints = cluster.endpoints(Protocol::Grpc)[..members].to_vec();
    RemoteOptions {
        target: Target::new("there", endpoints),
        binary_endpoints: Vec::new(),
        security: cluster.security().clone(),
        prefix: Some(cluster.prefix().to_owned()),
    }
}

#[test]
fn a_protected_cluster_outlives_its_leader() {
    for program in both() {
        let directory = tempfile::tempdir().unwrap();
        let plain = options(program, directory.path());
        let options = LocalOptions { members: 3, protection: Protection::TlsAndAuth, ..plain };
        let mut cluster = Cluster::start(&options).unwrap();
        let flags = &cluster.description().flags;
        assert!(flags.contains(&"--peer-trusted-ca-file=DIR/ca.pem".to_owned()), "{flags:?}");
        let outside = client(&cluster, cluster.security()).put(b"outside", b"").unwrap_err();
        assert!(outside.to_string().contains("permission denied"), "{outside}");
        let evidence = cluster.flush_evidence(20, None).unwrap();
        assert!(Some(40) <= evidence.wal_syncs, "{evidence:?}");

        let (leader, before) = (cluster.leader().unwrap().unwrap(), cluster.usage());
        cluster.kill(leader).unwrap();
        assert_ne!(cluster.leader().unwrap().unwrap(), leader);
        cluster.restart(leader).unwrap();
        cluster.check().unwrap();
        let used = cluster.usage().since(&before);
        assert!(Some(Duration::ZERO) < used.cpu, "{used:?}");
        assert!(Some(0) < used.resident_bytes);

        let partial = Cluster::connect(&as_target(&cluster, 2)).unwrap();
        assert_eq!(partial.description().members, 3);
        assert!(partial.description().notes[0].contains("leave out 1 of 3 members (m2)"));
        partial.finish().unwrap();
        cluster.finish().unwrap();
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    }
}

#[test]
fn syncs_and_written_bytes_are_counted() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let storage = Storage::describe(directory.path());
    for program in both() {
        let cluster = Cluster::start(&options(program, directory.path())).unwrap();
        let before = cluster.usage();
        let evidence = cluster.flush_evidence(50, None).unwrap();
        let verdict = if storage.in_memory { Verdict::Unknown } else { Verdict::Confirmed };
        assert_eq!(evidence.verdict, verdict, "{evidence:?}");
        if storage.device.is_some() && !storage.in_memory {
            let written = cluster.usage().since(&before).written_bytes;
            assert!(Some(50 * 512) <= written, "{written:?}");
        }
    }
}

#[test]
fn an_etcd_that_does_not_sync_is_exposed() {
    let (Some(etcd), directory) = (etcd(), tempfile::tempdir().unwrap()) else { return };
    let flags = vec!["--unsafe-no-fsync".to_owned()];
    let cluster = Cluster::start(&LocalOptions { flags, ..options(etcd, directory.path()) });
    let evidence = cluster.unwrap().flush_evidence(50, None).unwrap();
    assert_eq!(evidence.verdict, Verdict::Contradicted, "{evidence:?}");
}

#[test]
fn a_member_that_refuses_its_flags_is_quoted() {
    for program in both() {
        let directory = tempfile::tempdir().unwrap();
        let flags = vec!["--no-such-flag".to_owned()];
        let options = LocalOptions { flags, ..options(program, directory.path()) };
        let error = Cluster::start(&options).unwrap_err().to_string();
        assert!(
            error.contains("m0 exited with status") && error.contains("no-such-flag"),
            "{error}"
        );
    }
}

#[test]
fn memory_without_direct_io_has_a_floor_and_is_recognised() {
    let Some(_namespace) = Namespace::enter() else { return };
    let directory = tempfile::tempdir().unwrap();
    let Some(_mount) = Mount::make(&["-t", "ramfs", "none"], directory.path()) else { return };
    let storage = Storage::describe(directory.path());
    assert!(storage.in_memory && storage.device.is_none(), "{storage:?}");
    let floors = Floors::measure(directory.path(), 1).unwrap();
    assert!(!floors.disk.direct && floors.disk.fastest_us <= floors.disk.median_us, "{floors:?}");
}

#[test]
fn a_target_is_rationed_and_cleaned() {
    for program in both() {
        let (kind, directory) = (program.kind(), tempfile::tempdir().unwrap());
        let flags = vec![format!("--quota-backend-bytes={}", 64 << 20)];
        let options = LocalOptions { flags, ..options(program, directory.path()) };
        let server = Cluster::start(&options).unwrap();
        let mut client = client(&server, server.security());
        let foreign = ForeignData::write(&mut client);
        let mut target = Cluster::connect(&as_target(&server, 1)).unwrap();
        let [found, started] = [&target, &server].map(Cluster::description);
        assert_eq!((found.kind, &found.version), (kind, &started.version));
        assert!((16 << 20..=32 << 20).contains(&target.space_left_bytes().unwrap()));
        assert!(target.usage().cpu.is_some() && Some(0) < target.usage().resident_bytes);
        assert!(target.kill(0).is_err());

        // More keys than one batch of the cleanup, and a lease without keys.
        for hundred in 0..25 {
            let put = |number| {
                let key = format!("{}{hundred}/{number}", target.prefix()).into();
                let put = PutRequest { key, ..PutRequest::default() };
                RequestOp { request: Some(request_op::Request::RequestPut(put)) }
            };
            let txn = TxnRequest { success: (0..100).map(put).collect(), ..TxnRequest::default() };
            client.call::<_, ()>("/etcdserverpb.KV/Txn", &txn).unwrap();
        }
        client.run(async |it| it.lease_grant(target.lease_ids().start, 600).await).unwrap();
        drop(target);
        foreign.assert_is_all(&mut client);
    }
}

#[test]
fn a_user_without_root_can_measure_and_clean_its_prefix() {
    for program in both() {
        let directory = tempfile::tempdir().unwrap();
        let protection = Protection::TlsAndAuth;
        let options = LocalOptions { protection, ..options(program, directory.path()) };
        let server = Cluster::start(&options).unwrap();
        let mut root = client(&server, server.admin_security());
        let foreign = ForeignData::write(&mut root);
        let refusal = Cluster::connect(&RemoteOptions { prefix: None, ..as_target(&server, 1) });
        let refusal = refusal.unwrap_err().to_string();
        assert!(refusal.contains("give --prefix"), "{refusal}");

        let target = Cluster::connect(&as_target(&server, 1)).unwrap();
        let key = format!("{}key", target.prefix());
        client(&target, target.security())
            .run(async |it| {
                it.put(key.as_bytes(), b"", it.lease_grant(target.lease_ids().start, 600).await?)
                    .await
            })
            .unwrap();
        // The metrics are then on another port, which the target does not name.
        if server.description().flags.iter().any(|it| it.starts_with("--listen-client-http-urls")) {
            assert_eq!(target.usage(), Usage::default());
            assert_eq!(target.flush_evidence(1, None).unwrap().verdict, Verdict::Unknown);
            assert!(target.description().notes[0].contains("does not serve /metrics"));
        }
        target.finish().unwrap();
        foreign.assert_is_all(&mut root);
    }
}
