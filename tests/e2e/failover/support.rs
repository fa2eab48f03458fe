//! Starts members and clients, and waits for what they do.

use std::time::Duration;

use api::wire::{ClientHello, ClientSession};
use corestone_client::{
    Client, Credentials, Error, KeyspaceOptions, KvList, Options, RangeRequest, WatchRequest,
    WatchStream, prefix_end,
};
use kit::process::Member;
use kit::runtime::new_runtime;
use kit::tool::{CORESTONE, Tool, binary_endpoint};
use kit::wait::{TIMEOUT, Wait};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

pub const FLAGS: [&str; 3] = ["--cores=1", "--pin=false", "--bcrypt-cost=4"];
/// The key that the tests watch.
pub const KEY: &str = "key";

/// Runs a test within the timeout. The clients' tasks have another thread, so the test may block.
pub fn run(test: impl Future<Output = ()>) {
    run_within(TIMEOUT, test);
}

pub fn run_within(limit: Duration, test: impl Future<Output = ()>) {
    let runtime = new_runtime();
    let (handle, (_running, ended)) =
        (runtime.handle().clone(), tokio::sync::oneshot::channel::<()>());
    std::thread::spawn(move || runtime.block_on(ended));
    handle.block_on(async { timeout(limit, Box::pin(test)).await.expect("the test ends in time") });
}

/// The limit of the whole test bounds this wait.
pub async fn until(condition: impl AsyncFnMut() -> bool) {
    Wait::up_to(Duration::MAX).every_ms(20).until_async("a condition", condition).await;
}

pub fn unstarted(flags: &[&str]) -> Member {
    let mut member = Member::unstarted(&CORESTONE, &[&FLAGS, flags].concat());
    member.use_tmpfs();
    member
}

pub fn start(flags: &[&str]) -> Member {
    let mut member = unstarted(flags);
    member.restart();
    member
}

/// Returns an endpoint at which the member lacks a feature of the protocol, as `ctl`'s adapter for etcd does.
pub async fn without_feature(member: &Member, feature: u64) -> String {
    let (listener, target) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), binary_endpoint(member));
    let address = listener.local_addr().unwrap().to_string();
    let forward = move |mut client: TcpStream, target: String| async move {
        // The client sends nothing more until its hello has a response.
        let mut header = [0; 32];
        client.read_exact(&mut header).await?;
        let size_bytes = u32::from_le_bytes(header[16..20].try_into().unwrap()) as usize;
        client.read_exact(&mut vec![0; size_bytes - header.len()]).await?;
        let hello = ClientHello { features: !feature, ..ClientHello::default() };
        let mut server = TcpStream::connect(target).await?;
        server.write_all(&ClientSession::new(&hello).take_output(Vec::new())).await?;
        copy_bidirectional(&mut client, &mut server).await
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client, target.clone()));
        }
    });
    address
}

pub fn options<'a>(members: impl IntoIterator<Item = &'a Member>) -> Options {
    patient(members.into_iter().map(binary_endpoint))
}

pub fn patient(endpoints: impl IntoIterator<Item = String>) -> Options {
    Options {
        request_timeout: TIMEOUT / 2,
        backoff_max: Duration::from_millis(100),
        ..Options::new(endpoints)
    }
}

pub async fn connect(options: Options) -> Client {
    options.in_order().connect().await.unwrap()
}

pub async fn create(member: &Member, name: &str, shards: u16) {
    let settings = KeyspaceOptions { shards, ..KeyspaceOptions::default() };
    connect(options([member])).await.keyspace_create(name, settings).await.unwrap();
}

/// The shard of a sharded client that has [`KEY`].
pub async fn connect_sharded(options: Options, name: &str) -> Client {
    let client = options.in_keyspace(name).in_order().connect_sharded().await.unwrap();
    client.shard(client.shard_of(KEY)).clone()
}

/// Adds the users `root`, `ann`, who may write everything, and `bob`, who may only read.
pub fn enable_auth(ctl: &Tool) {
    for (name, permission) in [("root", None), ("ann", Some("readwrite")), ("bob", Some("read"))] {
        ctl.ok(&format!("user add {name}:secret"));
        if let Some(permission) = permission {
            ctl.ok(&format!("role add {name}"));
            ctl.ok(&format!("role grant-permission {name} {permission} a --from-key"));
        }
        ctl.ok(&format!("user grant-role {name} {name}"));
    }
    ctl.ok("auth enable");
}

pub fn user(name: &str) -> Option<Credentials> {
    Some(Credentials { name: name.to_owned(), password: "secret".to_owned() })
}

pub async fn member_of(client: &Client) -> u64 {
    client.status().await.unwrap().header.member_id
}

/// Returns a watch of [`KEY`] that has delivered an event.
pub async fn running_watch(client: &Client) -> WatchStream {
    let mut watch = client.watch(WatchRequest::key(KEY)).await.unwrap();
    assert_delivers(client, &mut watch).await;
    watch
}

/// Writes [`KEY`], which must be the watch's next event.
pub async fn assert_delivers(writer: &Client, watch: &mut WatchStream) {
    let revision = writer.put(KEY, "").await.unwrap().header.revision;
    let message = watch.next().await.unwrap().unwrap();
    assert_eq!(message.events.iter().map(|it| it.kv.mod_revision).collect::<Vec<_>>(), [revision]);
}

pub async fn assert_compacted(watch: &mut WatchStream) {
    let next = watch.next().await;
    assert!(matches!(next, Some(Err(Error::Compacted { .. }))), "{next:?}");
}

pub async fn under(client: &Client, prefix: &str) -> KvList {
    let (key, range_end) = (prefix.as_bytes(), &prefix_end(prefix.as_bytes()));
    client.range(RangeRequest { key, range_end, ..Default::default() }).await.unwrap().body.kvs
}
