//! The signatures of the released functions and methods.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use api::wire::{Malformed, Opcode, ServerLimits, WireResponseHeader};
use api::{EventListMark, Reject, ResponseSize};
use corestone_client::*;

/// Calls a method on its first argument if that is named `this`, and otherwise an associated function.
macro_rules! call {
    ($type:ident::$name:ident[this $($_:ident)*]($this:ident $(, $argument:ident)*)) => {
        $this.$name($($argument),*)
    };
    ($type:ident::$name:ident[$($_:ident)*]($($argument:ident),*)) => {
        $type::$name($($argument),*)
    };
}

/// Calls each function from one that has the released signature.
macro_rules! functions {
    ($($type:ident { $(
        fn $name:ident($($argument:ident: $argument_type:ty),*) $(-> $result:ty)?;
    )* })*) => {$($(
        const _: () = {
            fn by_path<'a, 'b>($($argument: $argument_type),*) $(-> $result)? {
                $type::$name($($argument),*)
            }
            fn as_method<'a, 'b>($($argument: $argument_type),*) $(-> $result)? {
                call!($type::$name[$($argument)*]($($argument),*))
            }
        };
    )*)*};
}

/// Like `functions!`. Each future must also be `Send` and `Sync` if its arguments are.
macro_rules! async_functions {
    ($($type:ident { $(
        fn $name:ident($($argument:ident: $argument_type:ty),*) -> $result:ty
        $(where $($parameter:ident: $bound:path),*)?;
    )* })*) => {$($(
        const _: () = {
            fn by_path$(<$($parameter: $bound),*>)?(
                $($argument: $argument_type),*
            ) -> impl Future<Output = $result> {
                $type::$name($($argument),*)
            }
            fn across_threads$(<$($parameter: $bound + Send + Sync),*>)?(
                $($argument: $argument_type),*
            ) -> impl Send + Sync {
                call!($type::$name[$($argument)*]($($argument),*))
            }
        };
    )*)*};
}

const _: fn(&[u8]) -> Vec<u8> = prefix_end;
const _: fn(&KeyValue<'_>) -> bool = is_folder;
const _: fn(&KeyValue<'_>) -> Vec<u8> = next_start;
const _: &[Opcode] = Opcode::ALL;

fn count_shards(options: &ScopedOptions) -> impl Future<Output = Result<u16, Error>> + Send + Sync {
    shard_count(options)
}

fn explicit_type_arguments(endpoints: [&str; 1]) -> impl Sized {
    (Options::new::<&str>(endpoints), Client::connect::<&str>(endpoints))
}

fn explicit_endpoint_types(
    client: &Client,
    sharded: &ShardedClient,
    endpoints: [&str; 1],
) -> impl Sized {
    (client.set_endpoints::<&str>(endpoints), sharded.set_endpoints::<&str>(endpoints))
}

/// An `Observer` is not `Sync`, so this future is only `Send`.
fn next_leader(this: &mut Observer) -> impl Future<Output = Option<Result<Holder, Error>>> + Send {
    Observer::next(this)
}

fn list_as_range<'a>(list: &ListRequest<'a>, end: &'a mut Vec<u8>) -> Option<RangeRequest<'a>> {
    list.as_range(end).ok().map(|(range, _)| range)
}

functions! {
    Answer {
        fn decode(opcode: Opcode, body: &[u8]) -> Result<(WireResponseHeader, Answer), Malformed>;
    }
    Client {
        fn lazy(options: Options) -> Result<Client, Error>;
        fn lazy_scoped(options: ScopedOptions) -> Result<Client, Error>;
        fn failed_jobs_prefix(this: &Client, name: impl AsRef<[u8]>) -> Result<Vec<u8>, Error>;
        fn keep_lease(this: &Client, id: i64, ttl_s: i64) -> LeaseKeeper;
        fn set_endpoints(this: &Client, endpoints: impl IntoIterator<Item = impl Into<String>>)
            -> Result<(), Error>;
        fn set_credentials(this: &Client, credentials: Option<Credentials>);
        fn follow_members(this: &Client);
    }
    ClusterRequest {
        fn opcode(this: &ClusterRequest<'a>) -> Opcode;
        fn is_write(this: &ClusterRequest<'a>) -> bool;
    }
    Compare {
        fn version(key: &'a (impl AsRef<[u8]> + ?Sized)) -> CompareColumn<'a>;
        fn create_revision(key: &'a (impl AsRef<[u8]> + ?Sized)) -> CompareColumn<'a>;
        fn mod_revision(key: &'a (impl AsRef<[u8]> + ?Sized)) -> CompareColumn<'a>;
        fn lease(key: &'a (impl AsRef<[u8]> + ?Sized)) -> CompareColumn<'a>;
        fn value_equal(key: &'a (impl AsRef<[u8]> + ?Sized), value: &'a (impl AsRef<[u8]> + ?Sized))
            -> Guard<'a>;
    }
    CompareColumn {
        fn equal(this: CompareColumn<'a>, number: i64) -> Guard<'a>;
        fn not_equal(this: CompareColumn<'a>, number: i64) -> Guard<'a>;
        fn greater(this: CompareColumn<'a>, number: i64) -> Guard<'a>;
        fn less(this: CompareColumn<'a>, number: i64) -> Guard<'a>;
    }
    Completion {
        fn is_ok(this: &Completion<'a>) -> bool;
        fn answer(this: &Completion<'a>) -> Result<(ResponseHeader, Answer), Error>;
    }
    Cursor {
        fn new(shard_count: u16) -> Cursor;
        fn revisions(this: &Cursor) -> &[i64];
        fn revision(this: &Cursor, shard: u16) -> i64;
        fn set(this: &mut Cursor, shard: u16, revision: i64);
    }
    Error {
        fn is_outcome_unknown(this: &Error) -> bool;
        fn is_transient(this: &Error) -> bool;
        fn is_out_of_bounds(this: &Error) -> bool;
        fn is_fenced(this: &Error) -> bool;
        fn is_backlog(this: &Error) -> bool;
    }
    Event {
        fn packed_size_bytes(this: &Event<'a>) -> usize;
    }
    EventList {
        fn len(this: &EventList) -> usize;
        fn is_empty(this: &EventList) -> bool;
        fn size_bytes(this: &EventList) -> usize;
        fn parts(this: &EventList) -> (&[u8], &KvList);
        fn check_parts(kinds: &[u8], kvs: KvList) -> Option<EventList>;
        fn push(this: &mut EventList, event: Event<'_>);
        fn clear(this: &mut EventList);
        fn event(this: &EventList, slot: usize) -> Event<'_>;
        fn mark(this: &EventList) -> EventListMark;
        fn truncate(this: &mut EventList, mark: EventListMark);
        fn iter(this: &EventList) -> impl Iterator<Item = Event<'_>> + Send + Sync + Unpin;
    }
    EventListMark {
        fn size_bytes(this: &EventListMark) -> usize;
    }
    ExtendedOp {
        fn add(key: &'a (impl AsRef<[u8]> + ?Sized), delta: i64) -> ExtendedOp<'a>;
        fn add_within(key: &'a (impl AsRef<[u8]> + ?Sized), delta: i64, bounds: RangeInclusive<i64>)
            -> ExtendedOp<'a>;
        fn append(prefix: &'a (impl AsRef<[u8]> + ?Sized), value: &'a (impl AsRef<[u8]> + ?Sized),
            lease: i64) -> ExtendedOp<'a>;
        fn put_with_ttl(key: &'a (impl AsRef<[u8]> + ?Sized), value: &'a (impl AsRef<[u8]> + ?Sized),
            ttl_s: i64) -> ExtendedOp<'a>;
        fn claim(request: ClaimRequest<'a>) -> ExtendedOp<'a>;
    }
    ExtendedResponse {
        fn new(txn: TxnResponse, computed: Vec<Computed>) -> ExtendedResponse;
    }
    ExtendedTxn {
        fn new() -> ExtendedTxn<'a>;
        fn when(this: ExtendedTxn<'a>, guard: Guard<'a>) -> ExtendedTxn<'a>;
        fn then(this: ExtendedTxn<'a>, op: impl Into<ExtendedOp<'a>>) -> ExtendedTxn<'a>;
        fn or_else(this: ExtendedTxn<'a>, op: impl Into<ExtendedOp<'a>>) -> ExtendedTxn<'a>;
        fn then_put(this: ExtendedTxn<'a>, key: &'a (impl AsRef<[u8]> + ?Sized),
            value: &'a (impl AsRef<[u8]> + ?Sized)) -> ExtendedTxn<'a>;
        fn then_delete(this: ExtendedTxn<'a>, key: &'a (impl AsRef<[u8]> + ?Sized))
            -> ExtendedTxn<'a>;
        fn then_get(this: ExtendedTxn<'a>, key: &'a (impl AsRef<[u8]> + ?Sized))
            -> ExtendedTxn<'a>;
        fn or_else_get(this: ExtendedTxn<'a>, key: &'a (impl AsRef<[u8]> + ?Sized))
            -> ExtendedTxn<'a>;
    }
    Holder {
        fn header(this: &Holder) -> ResponseHeader;
        fn kv(this: &Holder) -> KeyValue<'_>;
    }
    InOrder {
        fn lazy(this: InOrder) -> Result<Client, Error>;
    }
    KeyValue {
        fn packed_size_bytes(this: &KeyValue<'a>) -> usize;
        fn message_size_bytes(this: &KeyValue<'a>) -> usize;
    }
    KeyspaceOptions {
        fn check(this: &KeyspaceOptions) -> Result<(), Reject>;
    }
    KvList {
        fn size(this: &KvList) -> ResponseSize;
        fn with_capacity(size_bytes: usize) -> KvList;
        fn len(this: &KvList) -> usize;
        fn is_empty(this: &KvList) -> bool;
        fn size_bytes(this: &KvList) -> usize;
        fn messages_size_bytes(this: &KvList) -> usize;
        fn packed(this: &KvList) -> &[u8];
        fn check_packed(bytes: &[u8]) -> Option<KvList>;
        fn push(this: &mut KvList, kv: KeyValue<'_>);
        fn clear(this: &mut KvList);
        fn iter(this: &KvList) -> impl Iterator<Item = KeyValue<'_>> + Send + Sync + Unpin;
        fn at(this: &KvList, offset: usize) -> Option<(KeyValue<'_>, usize)>;
        fn first(this: &KvList) -> Option<KeyValue<'_>>;
    }
    LeaseKeeper {
        fn id(this: &LeaseKeeper) -> i64;
        fn state(this: &LeaseKeeper) -> LeaseState;
        fn stop(this: LeaseKeeper);
        fn deadline(this: &LeaseKeeper) -> Instant;
    }
    Job {
        fn kv(this: &Job) -> KeyValue<'_>;
        fn comparison(this: &Job) -> Guard<'_>;
        fn first_key(this: &Job) -> &[u8];
        fn failures(this: &Job) -> u32;
    }
    Permit {
        fn kv(this: &Permit) -> KeyValue<'_>;
        fn comparison(this: &Permit) -> Guard<'_>;
    }
    LockGuard {
        fn holder(this: &LockGuard) -> &Holder;
        fn fencing_token(this: &LockGuard) -> i64;
        fn comparison(this: &LockGuard) -> Guard<'_>;
        fn deadline(this: &LockGuard) -> Instant;
        fn is_held(this: &LockGuard) -> bool;
        fn lost(this: &LockGuard) -> impl Future<Output = ()> + Send + Sync + 'static;
    }
    Malformed {
        fn message(this: Malformed) -> &'static str;
    }
    Opcode {
        fn opens_request(this: Opcode) -> bool;
        fn is_reply(this: Opcode) -> bool;
        fn takes_stamp(this: Opcode) -> bool;
    }
    Options {
        fn new(endpoints: impl IntoIterator<Item = impl Into<String>>) -> Options;
        fn in_keyspace(this: Options, name: impl Into<String>) -> ScopedOptions;
        fn in_order(this: Options) -> InOrder;
    }
    Pipeline {
        fn server(this: &Pipeline) -> &ServerHello;
        fn submit(this: &mut Pipeline, request: &Request<'_>, token: u64)
            -> Result<(), SubmitError>;
        fn submit_to(this: &mut Pipeline, shard: Option<u16>, request: &Request<'_>, token: u64)
            -> Result<(), SubmitError>;
        fn in_flight(this: &Pipeline) -> usize;
    }
    Request {
        fn opcode(this: &Request<'a>) -> Opcode;
        fn is_write(this: &Request<'a>) -> bool;
    }
    ResponseOp {
        fn size(this: &ResponseOp) -> ResponseSize;
    }
    ResponseSize {
        fn is_large_list(this: ResponseSize) -> bool;
    }
    Retries {
        fn attempts(attempts: u32) -> Retries;
        fn with_last_pause(this: Retries, last_pause: Duration) -> Retries;
    }
    ScopedOptions {
        fn in_order(this: ScopedOptions) -> InOrder;
    }
    ServerLimits {
        fn frame_size_bytes_max(this: &ServerLimits) -> usize;
    }
    Session {
        fn lease_id(this: &Session) -> i64;
        fn deadline(this: &Session) -> Instant;
        fn is_expired(this: &Session) -> bool;
        fn consumer(this: &Session, name: impl AsRef<[u8]>, retries: Retries) -> Consumer;
        fn expired(this: &Session) -> impl Future<Output = ()> + Send + Sync + 'static;
    }
    ShardMap {
        fn shards(this: &ShardMap) -> u16;
    }
    ShardedClient {
        fn shard_count(this: &ShardedClient) -> u16;
        fn shard_of(this: &ShardedClient, key: impl AsRef<[u8]>) -> u16;
        fn shard(this: &ShardedClient, shard: u16) -> &Client;
        fn shard_of_range(this: &ShardedClient, key: &[u8], range_end: &[u8]) -> Option<u16>;
        fn keep_lease(this: &ShardedClient, id: i64, ttl_s: i64) -> LeaseKeeper;
        fn shard_for_name(this: &ShardedClient, name: impl AsRef<[u8]>) -> Result<&Client, Error>;
        fn set_endpoints(this: &ShardedClient, endpoints: impl IntoIterator<Item = impl Into<String>>)
            -> Result<(), Error>;
        fn set_credentials(this: &ShardedClient, credentials: Option<Credentials>);
        fn follow_members(this: &ShardedClient);
        fn fenced(this: &ShardedClient, guard: &LockGuard) -> Fenced;
    }
    ShardedWatch {
        fn cursor(this: &ShardedWatch) -> &Cursor;
        fn header(this: &ShardedWatch) -> ResponseHeader;
        fn request_progress(this: &ShardedWatch);
        fn require_leader(this: &ShardedWatch);
    }
    Txn {
        fn new() -> Txn<'a>;
        fn when(this: Txn<'a>, guard: Guard<'a>) -> Txn<'a>;
        fn then(this: Txn<'a>, op: RequestOp<'a>) -> Txn<'a>;
        fn or_else(this: Txn<'a>, op: RequestOp<'a>) -> Txn<'a>;
        fn then_put(this: Txn<'a>, key: &'a (impl AsRef<[u8]> + ?Sized),
            value: &'a (impl AsRef<[u8]> + ?Sized)) -> Txn<'a>;
        fn then_delete(this: Txn<'a>, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Txn<'a>;
        fn then_get(this: Txn<'a>, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Txn<'a>;
        fn or_else_get(this: Txn<'a>, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Txn<'a>;
        fn request(this: &'b Txn<'a>) -> &'b TxnRequest<'a>;
    }
    TxnResponse {
        fn size(this: &TxnResponse) -> ResponseSize;
    }
    Versions {
        fn new(release: &str, cluster_version: u16, cluster_version_max: u16) -> Versions;
        fn decode(body: &[u8]) -> Result<(WireResponseHeader, Versions), Malformed>;
    }
    WatchMessage {
        fn is_progress(this: &WatchMessage) -> bool;
    }
    WatchRequest {
        fn key(key: impl Into<Vec<u8>>) -> WatchRequest;
        fn prefix(prefix: impl Into<Vec<u8>>) -> WatchRequest;
        fn from_revision(this: WatchRequest, revision: i64) -> WatchRequest;
    }
    WatchStream {
        fn header(this: &WatchStream) -> ResponseHeader;
        fn request_progress(this: &WatchStream);
        fn require_leader(this: &WatchStream);
    }
}

async_functions! {
    Client {
        fn connect(endpoints: I) -> Result<Client, Error>
            where E: Into<String>, I: IntoIterator<Item = E>;
        fn connect_with(options: Options) -> Result<Client, Error>;
        fn connect_scoped(options: ScopedOptions) -> Result<Client, Error>;
        fn put(this: &Client, key: K, value: V) -> Result<Response<PutResponse>, Error>
            where K: AsRef<[u8]>, V: AsRef<[u8]>;
        fn put_with(this: &Client, put: PutRequest<'_>) -> Result<Response<PutResponse>, Error>;
        fn get(this: &Client, key: K) -> Result<Response<RangeResponse>, Error>
            where K: AsRef<[u8]>;
        fn range(this: &Client, range: RangeRequest<'_>) -> Result<Response<RangeResponse>, Error>;
        fn delete(this: &Client, key: K) -> Result<Response<DeleteRangeResponse>, Error>
            where K: AsRef<[u8]>;
        fn delete_range(this: &Client, delete: DeleteRangeRequest<'_>)
            -> Result<Response<DeleteRangeResponse>, Error>;
        fn txn(this: &Client, txn: &Txn<'_>) -> Result<Response<TxnResponse>, Error>;
        fn compact(this: &Client, revision: i64) -> Result<Response<()>, Error>;
        fn compact_physical(this: &Client, revision: i64) -> Result<Response<()>, Error>;
        fn watch(this: &Client, request: WatchRequest) -> Result<WatchStream, Error>;
        fn lease_grant(this: &Client, ttl_s: i64) -> Result<Response<Granted>, Error>;
        fn lease_grant_with(this: &Client, id: i64, ttl_s: i64) -> Result<Response<Granted>, Error>;
        fn lease_revoke(this: &Client, id: i64) -> Result<Response<()>, Error>;
        fn lease_keep_alive(this: &Client, id: i64) -> Result<Response<Granted>, Error>;
        fn lease_time_to_live(this: &Client, id: i64) -> Result<Response<LeaseTimeToLive>, Error>;
        fn lease_keys(this: &Client, id: i64) -> Result<Response<LeaseTimeToLive>, Error>;
        fn leases(this: &Client) -> Result<Response<Vec<i64>>, Error>;
        fn status(this: &Client) -> Result<Response<MemberStatus>, Error>;
        fn member_list(this: &Client) -> Result<Response<Vec<ClusterMember>>, Error>;
        fn member_list_with(this: &Client, is_linearizable: bool)
            -> Result<Response<Vec<ClusterMember>>, Error>;
        fn member_add(this: &Client, peer_urls: &[&str], is_learner: bool)
            -> Result<Response<MemberAdded>, Error>;
        fn member_remove(this: &Client, id: u64) -> Result<Response<Vec<ClusterMember>>, Error>;
        fn member_update(this: &Client, id: u64, peer_urls: &[&str])
            -> Result<Response<Vec<ClusterMember>>, Error>;
        fn member_promote(this: &Client, id: u64) -> Result<Response<Vec<ClusterMember>>, Error>;
        fn move_leader(this: &Client, target_id: u64) -> Result<Response<()>, Error>;
        fn versions(this: &Client) -> Result<Response<Versions>, Error>;
        fn cluster_upgrade(this: &Client) -> Result<Response<Versions>, Error>;
        fn keyspace_create(this: &Client, name: &str, options: KeyspaceOptions)
            -> Result<Response<KeyspaceInfo>, Error>;
        fn keyspace_list(this: &Client) -> Result<Response<Vec<KeyspaceInfo>>, Error>;
        fn keyspace_drop(this: &Client, name: &str) -> Result<Response<()>, Error>;
        fn range_stream(this: &Client, range: RangeRequest<'_>) -> Result<RangeStream, Error>;
        fn session(this: &Client, ttl_s: i64) -> Result<Session, Error>;
        fn leader(this: &Client, name: N) -> Result<Option<Holder>, Error> where N: AsRef<[u8]>;
        fn observe(this: &Client, name: N) -> Result<Observer, Error> where N: AsRef<[u8]>;
        fn add(this: &Client, key: K, delta: i64) -> Result<Response<i64>, Error>
            where K: AsRef<[u8]>;
        fn add_within(this: &Client, key: K, delta: i64, bounds: RangeInclusive<i64>)
            -> Result<Response<i64>, Error> where K: AsRef<[u8]>;
        fn append(this: &Client, prefix: K, value: V) -> Result<Response<Vec<u8>>, Error>
            where K: AsRef<[u8]>, V: AsRef<[u8]>;
        fn put_with_ttl(this: &Client, key: K, value: V, ttl_s: i64)
            -> Result<Response<Granted>, Error> where K: AsRef<[u8]>, V: AsRef<[u8]>;
        fn put_with_ttl_if_absent(this: &Client, key: K, value: V, ttl_s: i64)
            -> Result<Response<Option<Granted>>, Error> where K: AsRef<[u8]>, V: AsRef<[u8]>;
        fn extended_txn(this: &Client, txn: &ExtendedTxn<'_>)
            -> Result<Response<ExtendedResponse>, Error>;
        fn remove_fences(this: &Client, prefix: K) -> Result<u64, Error> where K: AsRef<[u8]>;
        fn list(this: &Client, list: ListRequest<'_>) -> Result<Response<RangeResponse>, Error>;
        fn claim(this: &Client, request: ClaimRequest<'_>) -> Result<Response<Claimed>, Error>;
        fn enqueue(this: &Client, name: N, value: V) -> Result<Response<Vec<u8>>, Error>
            where N: AsRef<[u8]>, V: AsRef<[u8]>;
        fn set_permits(this: &Client, name: N, count: u32) -> Result<(), Error> where N: AsRef<[u8]>;
        fn retry_failed_job(this: &Client, name: N, job: KeyValue<'_>)
            -> Result<Option<Vec<u8>>, Error> where N: AsRef<[u8]>;
    }
    Consumer {
        fn take(this: &Consumer) -> Result<Job, Error>;
    }
    Fenced {
        fn raise(this: &Fenced) -> Result<(), Error>;
        fn get(this: &Fenced, key: K) -> Result<Response<RangeResponse>, Error>
            where K: AsRef<[u8]>;
        fn range(this: &Fenced, range: RangeRequest<'_>) -> Result<Merged<RangeResponse>, Error>;
        fn list(this: &Fenced, list: ListRequest<'_>) -> Result<Merged<RangeResponse>, Error>;
        fn put(this: &Fenced, key: K, value: V) -> Result<Response<PutResponse>, Error>
            where K: AsRef<[u8]>, V: AsRef<[u8]>;
        fn delete(this: &Fenced, key: K) -> Result<Response<DeleteRangeResponse>, Error>
            where K: AsRef<[u8]>;
        fn delete_range(this: &Fenced, delete: DeleteRangeRequest<'_>)
            -> Result<Response<DeleteRangeResponse>, Error>;
        fn txn(this: &Fenced, txn: &Txn<'_>) -> Result<Response<TxnResponse>, Error>;
        fn extended_txn(this: &Fenced, txn: &ExtendedTxn<'_>)
            -> Result<Response<ExtendedResponse>, Error>;
    }
    InOrder {
        fn connect(this: InOrder) -> Result<Client, Error>;
        fn connect_sharded(this: InOrder) -> Result<ShardedClient, Error>;
    }
    Job {
        fn finish(this: Job) -> Result<(), Error>;
        fn finish_with(this: Job, results: Vec<ExtendedOp<'_>>) -> Result<(), Error>;
        fn release(this: Job) -> Result<(), Error>;
        fn fail(this: Job) -> Result<(), Error>;
    }
    LeaseKeeper {
        fn changed(this: &mut LeaseKeeper) -> Option<LeaseState>;
    }
    LockGuard {
        fn proclaim(this: &LockGuard, value: V) -> Result<(), Error> where V: AsRef<[u8]>;
        fn release(this: LockGuard) -> Result<(), Error>;
    }
    Permit {
        fn release(this: Permit) -> Result<(), Error>;
    }
    Pipeline {
        fn connect(endpoint: &str) -> Result<Pipeline, Error>;
        fn connect_to_shard(endpoint: &str, keyspace: &str, shard: u16)
            -> Result<(Pipeline, ShardMap), Error>;
        fn drive(this: &mut Pipeline, on_completion: &mut F) -> Result<usize, Error>
            where F: FnMut(Completion<'_>);
    }
    RangeStream {
        fn next(this: &mut RangeStream) -> Option<Result<Response<RangeResponse>, Error>>;
    }
    Session {
        fn lock(this: &Session, name: N) -> Result<LockGuard, Error> where N: AsRef<[u8]>;
        fn try_lock(this: &Session, name: N) -> Result<Option<LockGuard>, Error>
            where N: AsRef<[u8]>;
        fn campaign(this: &Session, name: N, value: V) -> Result<LockGuard, Error>
            where N: AsRef<[u8]>, V: AsRef<[u8]>;
        fn close(this: &Session) -> Result<(), Error>;
        fn take(this: &Session, name: N) -> Result<Job, Error> where N: AsRef<[u8]>;
        fn take_up_to(this: &Session, name: N, limit: u32) -> Result<Vec<Job>, Error>
            where N: AsRef<[u8]>;
        fn acquire(this: &Session, name: N) -> Result<Permit, Error> where N: AsRef<[u8]>;
    }
    ShardedClient {
        fn connect(options: ScopedOptions) -> Result<ShardedClient, Error>;
        fn put(this: &ShardedClient, key: K, value: V) -> Result<Response<PutResponse>, Error>
            where K: AsRef<[u8]>, V: AsRef<[u8]>;
        fn put_with(this: &ShardedClient, put: PutRequest<'_>)
            -> Result<Response<PutResponse>, Error>;
        fn get(this: &ShardedClient, key: K) -> Result<Response<RangeResponse>, Error>
            where K: AsRef<[u8]>;
        fn delete(this: &ShardedClient, key: K) -> Result<Response<DeleteRangeResponse>, Error>
            where K: AsRef<[u8]>;
        fn txn(this: &ShardedClient, txn: &Txn<'_>) -> Result<Response<TxnResponse>, Error>;
        fn range(this: &ShardedClient, range: RangeRequest<'_>)
            -> Result<Merged<RangeResponse>, Error>;
        fn range_at(this: &ShardedClient, range: RangeRequest<'_>, cursor: &Cursor)
            -> Result<Merged<RangeResponse>, Error>;
        fn delete_range(this: &ShardedClient, delete: DeleteRangeRequest<'_>)
            -> Result<Merged<DeleteRangeResponse>, Error>;
        fn compact(this: &ShardedClient, cursor: &Cursor) -> Result<(), Error>;
        fn compact_physical(this: &ShardedClient, cursor: &Cursor) -> Result<(), Error>;
        fn watch(this: &ShardedClient, request: WatchRequest) -> Result<ShardedWatch, Error>;
        fn watch_after(this: &ShardedClient, request: WatchRequest, cursor: &Cursor)
            -> Result<ShardedWatch, Error>;
        fn lease_grant(this: &ShardedClient, ttl_s: i64) -> Result<Response<Granted>, Error>;
        fn lease_grant_with(this: &ShardedClient, id: i64, ttl_s: i64)
            -> Result<Response<Granted>, Error>;
        fn lease_revoke(this: &ShardedClient, id: i64) -> Result<Response<()>, Error>;
        fn lease_keep_alive(this: &ShardedClient, id: i64) -> Result<Response<Granted>, Error>;
        fn lease_time_to_live(this: &ShardedClient, id: i64)
            -> Result<Response<LeaseTimeToLive>, Error>;
        fn lease_keys(this: &ShardedClient, id: i64) -> Result<Response<LeaseTimeToLive>, Error>;
        fn leases(this: &ShardedClient) -> Result<Response<Vec<i64>>, Error>;
        fn session(this: &ShardedClient, ttl_s: i64) -> Result<Session, Error>;
        fn add(this: &ShardedClient, key: K, delta: i64) -> Result<Response<i64>, Error>
            where K: AsRef<[u8]>;
        fn add_within(this: &ShardedClient, key: K, delta: i64, bounds: RangeInclusive<i64>)
            -> Result<Response<i64>, Error> where K: AsRef<[u8]>;
        fn append(this: &ShardedClient, prefix: K, value: V) -> Result<Response<Vec<u8>>, Error>
            where K: AsRef<[u8]>, V: AsRef<[u8]>;
        fn put_with_ttl(this: &ShardedClient, key: K, value: V, ttl_s: i64)
            -> Result<Response<Granted>, Error> where K: AsRef<[u8]>, V: AsRef<[u8]>;
        fn put_with_ttl_if_absent(this: &ShardedClient, key: K, value: V, ttl_s: i64)
            -> Result<Response<Option<Granted>>, Error> where K: AsRef<[u8]>, V: AsRef<[u8]>;
        fn extended_txn(this: &ShardedClient, txn: &ExtendedTxn<'_>)
            -> Result<Response<ExtendedResponse>, Error>;
        fn remove_fences(this: &ShardedClient, prefix: K) -> Result<u64, Error>
            where K: AsRef<[u8]>;
        fn list(this: &ShardedClient, list: ListRequest<'_>)
            -> Result<Merged<RangeResponse>, Error>;
        fn list_at(this: &ShardedClient, list: ListRequest<'_>, cursor: &Cursor)
            -> Result<Merged<RangeResponse>, Error>;
        fn claim(this: &ShardedClient, request: ClaimRequest<'_>)
            -> Result<Response<Claimed>, Error>;
        fn enqueue(this: &ShardedClient, name: N, value: V) -> Result<Response<Vec<u8>>, Error>
            where N: AsRef<[u8]>, V: AsRef<[u8]>;
        fn set_permits(this: &ShardedClient, name: N, count: u32) -> Result<(), Error>
            where N: AsRef<[u8]>;
    }
    ShardedWatch {
        fn next(this: &mut ShardedWatch) -> Option<Result<(u16, WatchMessage), Error>>;
    }
    WatchStream {
        fn next(this: &mut WatchStream) -> Option<Result<WatchMessage, Error>>;
    }
}
