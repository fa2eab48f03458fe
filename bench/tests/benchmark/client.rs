//! Makes every call of the benchmark's client against corestone, over both protocols, and against
//! etcd. `CORESTONE_TEST_OLDER_ETCD` lists older etcd binaries, separated by colons.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bench::client::Consistency::{Linearizable, Serializable};
use bench::client::{
    BlockingClient, CallError, Connection, Endpoint, List, Protocol, Security, Swapped, Watch,
    WatchOptions, block_on, http_get,
};
use kit::process::{IoDriver, Member, Program, etcd, older_etcd_binaries};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinSet;

pub const CORESTONE: Program = Program::Corestone(IoDriver::Auto);
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// Makes a lone etcd member elect itself sooner.
pub const QUICK_ELECTION: [&str; 2] = ["--heartbeat-interval=20", "--election-timeout=200"];

pub fn run<T>(test: impl Future<Output = T>) -> T {
    block_on(async { tokio::time::timeout(TIMEOUT, test).await }).unwrap().expect("in time")
}

fn endpoint(member: &Member, protocol: Protocol) -> Endpoint {
    let (host, port) = member.binary_address();
    let binary = format!("{host}:{port}");
    Endpoint::parse(&if protocol == Protocol::Grpc { member.client_url() } else { binary }).unwrap()
}

async fn connect(member: &Member, protocol: Protocol) -> Connection {
    Connection::connect(&endpoint(member, protocol), &Security::default(), protocol).await.unwrap()
}

#[test]
fn every_call_works_on_corestone_over_grpc() {
    every_call(&CORESTONE, Protocol::Grpc);
}

#[test]
fn every_call_works_on_corestone_over_the_binary_protocol() {
    every_call(&CORESTONE, Protocol::Binary);
}

#[test]
fn every_call_works_on_etcd() {
    etcd().inspect(|etcd| every_call(etcd, Protocol::Grpc));
}

#[test]
fn every_call_works_on_older_etcd() {
    older_etcd_binaries()
        .into_iter()
        .for_each(|path| every_call(&Program::Etcd(path), Protocol::Grpc));
}

fn every_call(program: &Program, protocol: Protocol) {
    let mut member = Member::start(program, &QUICK_ELECTION);
    run(async {
        let connection = connect(&member, protocol).await;
        keys(&connection).await;
        guards(&connection).await;
        leases(&connection).await;
        watches(&connection).await;
        large_messages(&connection).await;
        compaction(&connection).await;
        description(&connection, &member).await;
        if protocol == Protocol::Grpc {
            locks(&connection).await;
            assert!(1 << 20 < connection.snapshot().await.unwrap());
        } else {
            assert_eq!(connection.lock(b"l", 1).await, Err(CallError::Unsupported("locks")));
            assert_eq!(connection.snapshot().await, Err(CallError::Unsupported("backups")));
        }
        loss(&connection, &mut member).await;
    });
}

async fn keys(connection: &Connection) {
    let mut puts = JoinSet::new();
    for number in 0..300 {
        let connection = connection.clone();
        let key = format!("k/{number:03}");
        puts.spawn_local(async move { (connection.put(key.as_bytes(), b"abc", 0).await, key) });
    }
    for (revision, key) in puts.join_all().await.into_iter().step_by(30) {
        for consistency in [Linearizable, Serializable] {
            let got = connection.get(key.as_bytes(), consistency).await.unwrap();
            assert_eq!((got.revision, got.value_bytes), (301, 3));
            assert_eq!(Ok(got.mod_revision), revision);
        }
    }
    assert_eq!(connection.get(b"none", Linearizable).await.unwrap().mod_revision, 0);
    let deleted = connection.delete(b"k/2", b"k0").await.unwrap();
    assert_eq!((deleted.deleted, deleted.revision), (100, 302));

    let all = List { key: b"k/", range_end: b"k0", ..List::default() };
    for (list, wanted, last_key) in [
        (all, (200, 200, 1600, false), "k/199"),
        (List { limit: 7, ..all }, (7, 200, 56, true), "k/006"),
        (List { revision: 301, keys_only: true, ..all }, (300, 300, 1500, false), "k/299"),
        (List { count_only: true, ..all }, (0, 200, 0, false), ""),
    ] {
        let page = connection.list(&list).await.unwrap();
        assert_eq!((page.keys, page.count, page.bytes, page.more), wanted);
        assert_eq!((page.revision, &page.last_key[..]), (302, last_key.as_bytes()));
    }
    for whole in [all, List { revision: 301, ..all }] {
        let pages = connection.list_pages(&List { limit: 70, ..whole }).await.unwrap();
        assert_eq!(Ok(pages), connection.list(&whole).await);
    }
    let refused = connection.put(b"", b"", 0).await.unwrap_err();
    assert_eq!(refused.to_string(), "etcdserver: key is not provided (InvalidArgument)");
}

async fn guards(connection: &Connection) {
    let created = connection.swap(b"g", 0, b"1", 0).await.unwrap();
    let revision = created.revision;
    assert_eq!(created, Swapped { succeeded: true, revision, mod_revision: revision });
    let refused = Ok(Swapped { succeeded: false, ..created });
    assert_eq!(connection.swap(b"g", 0, b"2", 0).await, refused);
    assert_eq!(connection.delete_if(b"g", revision - 1).await, refused);
    let updated = connection.swap(b"g", revision, &[2; 20_000], 0).await.unwrap();
    assert_eq!((updated.succeeded, updated.mod_revision), (true, revision + 1));
    assert_eq!(connection.get(b"g", Linearizable).await.unwrap().value_bytes, 20_000);
    let deleted = Swapped { succeeded: true, revision: revision + 2, mod_revision: 0 };
    assert_eq!(connection.delete_if(b"g", revision + 1).await, Ok(deleted));
    let missing = Swapped { succeeded: false, ..deleted };
    assert_eq!(connection.swap(b"g", revision + 1, b"3", 0).await, Ok(missing));
    assert_eq!(connection.create(b"g", b"4", 0).await.unwrap().mod_revision, revision + 3);
    assert!(!connection.create(b"g", b"5", 0).await.unwrap().succeeded);
}

async fn leases(connection: &Connection) {
    assert_eq!(connection.lease_grant(77, 500).await, Ok(77));
    let other = connection.lease_grant(0, 900).await.unwrap();
    connection.put(b"leased", b"", 77).await.unwrap();
    let renew = |id| connection.lease_keep_alive(id);
    assert_eq!(tokio::join!(renew(other), renew(5), renew(77)), (Ok(900), Ok(0), Ok(500)));
    connection.lease_revoke(77).await.unwrap();
    assert_eq!(renew(77).await, Ok(0));
    assert_eq!(connection.get(b"leased", Linearizable).await.unwrap().mod_revision, 0);
    assert!(connection.put(b"leased", b"", 77).await.unwrap_err().is_lease_not_found());
}

/// Whether an event is a deletion, its revision, key, value and previous value.
type Seen = (bool, i64, Vec<u8>, Vec<u8>, Option<Vec<u8>>);

async fn watch(
    connection: &Connection,
    options: WatchOptions<'_>,
) -> (Watch, UnboundedReceiver<Seen>) {
    let (sender, events) = unbounded_channel();
    let watch = connection.watch(&options, move |event| {
        let (key, value) = (event.key.to_vec(), event.value.to_vec());
        let previous = event.prev_value.map(<[u8]>::to_vec);
        sender.send((event.is_delete, event.revision, key, value, previous)).unwrap();
    });
    (watch.await.unwrap(), events)
}

async fn watches(connection: &Connection) {
    let prefix = WatchOptions { key: b"w/", range_end: b"w0", ..WatchOptions::default() };
    let first = connection.put(b"w/a", b"1", 0).await.unwrap();
    let (dropped, mut no_events) = watch(connection, prefix).await;
    let (plain, mut events) = watch(connection, prefix).await;
    let past = WatchOptions { start_revision: first, prev_kv: true, own_stream: true, ..prefix };
    let (_past, mut history) = watch(connection, past).await;
    let empty = WatchOptions { key: b"z", range_end: b"a", ..prefix };
    let refused = connection.watch(&empty, |_| {}).await.unwrap_err();
    assert!(refused.to_string().contains("range is empty"), "{refused}");
    assert_eq!(plain.created_revision(), first);
    drop(dropped);
    plain.request_progress();

    connection.put(b"w/a", b"2", 0).await.unwrap();
    connection.delete(b"w/a", b"").await.unwrap();
    let seen = |offset, value: &str, previous: Option<&str>| {
        Some((
            value.is_empty(),
            first + offset,
            "w/a".into(),
            value.into(),
            previous.map(Vec::from),
        ))
    };
    for wanted in [seen(1, "2", None), seen(2, "", None)] {
        assert_eq!(events.recv().await, wanted);
    }
    for wanted in [seen(0, "1", None), seen(1, "2", Some("1")), seen(2, "", Some("2"))] {
        assert_eq!(history.recv().await, wanted);
    }
    assert_eq!((no_events.recv().await, plain.failure()), (None, None));
}

/// Moves more than one flow-control window or watch credit in each direction.
async fn large_messages(connection: &Connection) {
    const KEYS: u8 = 18;
    let value = vec![7; 1 << 20];
    let prefix = WatchOptions { key: b"b", range_end: b"c", ..WatchOptions::default() };
    let (_watch, mut events) = watch(connection, prefix).await;
    for number in 0..KEYS {
        connection.put(&[b'b', number], &value, 0).await.unwrap();
        assert!(events.recv().await.unwrap().3 == value);
    }
    let all = List { key: b"b", range_end: b"c", ..List::default() };
    tokio::select! {
        biased;
        _ = connection.list(&all) => panic!("a list is done before it was sent"),
        () = std::future::ready(()) => {}
    }
    let page = connection.list(&all).await.unwrap();
    assert_eq!((page.keys, page.bytes), (KEYS.into(), u64::from(KEYS) * ((1 << 20) + 2)));
    assert_eq!(connection.get(b"b\0", Linearizable).await.unwrap().value_bytes, 1 << 20);
    let refused = connection.put(b"huge", &vec![0; 3 << 20], 0).await.unwrap_err();
    assert!(matches!(refused, CallError::Status { .. }), "{refused}");
}

async fn compaction(connection: &Connection) {
    let revision = connection.put(b"mark", b"", 0).await.unwrap();
    connection.compact(revision, true).await.unwrap();
    let old = List { key: b"mark", revision: 2, ..List::default() };
    assert!(connection.list(&old).await.unwrap_err().is_compacted());
    let old = WatchOptions { key: b"mark", start_revision: 2, ..WatchOptions::default() };
    assert!(watch(connection, old).await.0.ended().await.is_compacted());
}

async fn description(connection: &Connection, member: &Member) {
    let revision = connection.put(b"mark", b"", 0).await.unwrap();
    let status = connection.status().await.unwrap();
    assert_eq!((status.leader, status.revision), (status.member_id, revision));
    assert!(status.cluster_id != 0 && 0 < status.raft_term && 0 < status.db_size_bytes);
    assert!(status.version.contains('.'));
    let [listed] = &connection.members().await.unwrap()[..] else { panic!("one member") };
    assert_eq!((listed.id, listed.name.as_str()), (status.member_id, member.name()));
    assert_eq!(listed.client_urls, [member.client_url()]);
    assert_eq!(listed.peer_urls, [member.peer_url()]);
}

async fn locks(connection: &Connection) {
    for id in 1..=3 {
        connection.lease_grant(id, 500).await.unwrap();
    }
    let waiters = |count| async move {
        let queue = List { key: b"lock/", range_end: b"lock0", ..List::default() };
        while connection.list(&queue).await.unwrap().count != count {}
    };
    let held = connection.lock(b"lock", 1).await.unwrap();
    assert_eq!(held, b"lock/1");
    tokio::select! {
        _ = connection.lock(b"lock", 2) => panic!("the lock has two holders"),
        () = waiters(2) => {}
    }
    // The server has seen the cancellation once it removes the waiter's key.
    waiters(1).await;
    let release = async {
        waiters(2).await;
        connection.unlock(&held).await
    };
    assert_eq!(tokio::join!(connection.lock(b"lock", 3), release), (Ok(b"lock/3".into()), Ok(())));
}

async fn loss(connection: &Connection, member: &mut Member) {
    let (watch, _events) =
        watch(connection, WatchOptions { key: b"k", ..Default::default() }).await;
    member.kill();
    let error = connection.put(b"k", b"", 0).await.unwrap_err();
    assert!(error.is_broken() && connection.is_broken());
    assert!(error.to_string().contains(&connection.endpoint().to_string()), "{error}");
    assert_eq!(watch.ended().await, error);
    assert_eq!(connection.status().await, Err(error));
}

#[test]
fn calls_beyond_the_stream_limit_wait_their_turn() {
    let member = Member::start(&CORESTONE, &["--max-concurrent-streams=2"]);
    run(async {
        let connection = connect(&member, Protocol::Grpc).await;
        let own = WatchOptions { key: b"w", own_stream: true, ..WatchOptions::default() };
        let _first = watch(&connection, own).await;
        let (mut puts, turns) = (JoinSet::new(), Rc::new(RefCell::new(Vec::new())));
        for caller in 0..10 {
            let (connection, turns) = (connection.clone(), turns.clone());
            puts.spawn_local(async move {
                for _ in 0..3 {
                    connection.put(b"k", b"", 0).await.unwrap();
                    turns.borrow_mut().push(caller);
                }
            });
        }
        puts.join_all().await;
        assert_eq!(*turns.borrow(), Vec::from_iter((0..30).map(|turn| turn % 10)));

        let second = watch(&connection, own).await;
        let refused = connection.put(b"k", b"", 0).await.unwrap_err();
        assert!(refused.to_string().contains("--max-concurrent-streams"), "{refused}");
        drop(second);
        let mut pending = pin!(connection.put(b"k", b"", 0));
        let (closed, ()) = tokio::join!(biased; &mut pending, async { connection.close() });
        assert!(closed.unwrap_err().is_broken());
    });
}

#[test]
fn the_blocking_client_reads_writes_and_outlives_a_restart() {
    let mut member = Member::start(&CORESTONE, &[]);
    let endpoint = endpoint(&member, Protocol::Grpc);
    let mut client = BlockingClient::open(&endpoint, &Security::default()).unwrap();
    for key in ["a/1", "a/2", "b"] {
        client.put(key.as_bytes(), b"v").unwrap();
    }
    member.kill();
    member.restart();
    assert_eq!((client.get(b"b").unwrap(), client.get(b"c").unwrap()), (1, 0));
    assert_eq!((client.count_prefix(b"a/").unwrap(), client.read_everything().unwrap()), (2, 3));
    let ranges = vec![["a".into(), "z".into()], ["b".into(), "z".into()]];
    assert_eq!(client.read_ranges(ranges, 2, Some(b"mark")).unwrap(), 3);
    assert_eq!((client.delete_prefix(b"a/").unwrap(), client.count().unwrap()), (2, 2));

    let get = |path, timeout| http_get(&endpoint, &Security::default(), path, timeout);
    assert!(get("/metrics", TIMEOUT).unwrap().contains("etcd_server_has_leader 1"));
    assert!(get("/nothing", TIMEOUT).unwrap_err().to_string().contains("HTTP status 404"));

    client.set_timeout(Duration::from_millis(20));
    let never = client.run(async |_| std::future::pending::<Result<(), _>>().await).unwrap_err();
    assert!(never.to_string().contains("did not respond"), "{never}");
}
