//! A simulated client: one connection, held in memory. It encodes calls for gRPC, the binary protocol
//! or the JSON gateway, and counts the responses. It decodes little, and panics if a call is refused.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use api::wire::limits::WATCH_CREDIT_BYTES_MAX;
use api::wire::{
    Answer, ClientHello, ClientRequest, ClientSession, FEATURE_FAILOVER, FEATURE_REPEATS, FEATURES,
    FailoverRequest, Message, Opcode, Request, ShardReport, WatchCreateRequest,
};
use api::{
    Compare, CompareResult, CompareTarget, Operand, PutRequest, RangeRequest, RequestOp, Stamp,
    Stamper, TxnRequest,
};
use net::etcd::protobuf::writer::{bytes, message, uint64};
use shard::input::ListenerKind;

use crate::gateway::Gateway;
use crate::grpc::{self, Http2};

/// The protocol of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// corestone's own.
    Binary,
    /// etcd's.
    Grpc,
    /// etcd's JSON over HTTP/1.1. A client only gets and watches, one call at a time.
    Gateway,
}

impl Protocol {
    /// The listener that accepts its connections.
    pub fn listener(self) -> ListenerKind {
        match self {
            Protocol::Binary => ListenerKind::Binary,
            Protocol::Grpc | Protocol::Gateway => ListenerKind::Client,
        }
    }
}

/// What a client takes from the response to a gRPC call.
#[derive(Clone, Copy, Debug)]
pub enum Reply {
    /// Nothing.
    Ignored,
    /// The token for its further calls.
    Token,
    /// The number of leases, users or roles, which count as key-values.
    Items,
    /// The number of a lease's keys, likewise.
    LeaseKeys,
}

/// The client side of one connection.
pub struct Client {
    session: Session,
    /// The number of requests in flight. A watch is one until it is created.
    pub outstanding: usize,
    /// All bytes received so far.
    pub received_bytes: u64,
    /// The listed keys and the events received so far.
    pub key_values: u64,
    /// The progress notices received so far.
    pub notices: u64,
    /// The gRPC watches and streams that the member has ended.
    pub canceled: u64,
    /// The store's revision, according to the last list.
    pub listed_revision: u64,
    /// The gRPC stream that [`Client::renew`] has opened.
    renewals: Option<u32>,
}

enum Session {
    Binary(Box<ClientSession>, InFlight),
    Grpc(Http2),
    Gateway(Gateway),
}

/// The requests of the binary protocol whose responses are more than counted.
#[derive(Default)]
struct InFlight {
    lists: Vec<u64>,
    stamper: Stamper,
    stamps: BTreeMap<u64, Stamp>,
}

impl InFlight {
    /// Queues a write with a stamp, as corestone's clients do.
    fn write(&mut self, session: &mut ClientSession, request: &Request<'_>) {
        static WRITERS: AtomicU64 = AtomicU64::new(0);
        let stamp = self.stamper.begin(|| WRITERS.fetch_add(1, Ordering::Relaxed));
        let stamp = stamp.expect("the member has reported an epoch");
        let id = session
            .request_with(None, request, Some(stamp.encode()))
            .expect("a small request fits");
        self.stamps.insert(id, stamp);
    }
}

/// What a session found in the bytes that it received.
pub(crate) enum Received {
    /// The end of a call, or the creation of a watch.
    Response,
    List {
        keys: u64,
        revision: u64,
    },
    /// Without events, this is a progress notice.
    Events(u64),
    Canceled,
    Token(Vec<u8>),
}

impl Client {
    /// Creates a client with its handshake queued.
    pub fn new(protocol: Protocol) -> Client {
        let session = match protocol {
            Protocol::Binary => {
                let features = FEATURES | FEATURE_FAILOVER | FEATURE_REPEATS;
                let mut session =
                    ClientSession::new(&ClientHello { features, ..ClientHello::default() });
                session.request(&FailoverRequest::Conditions).expect("an empty request fits");
                Session::Binary(Box::new(session), InFlight::default())
            }
            Protocol::Grpc => Session::Grpc(Http2::new()),
            Protocol::Gateway => Session::Gateway(Gateway::default()),
        };
        Client {
            session,
            outstanding: 0,
            received_bytes: 0,
            key_values: 0,
            notices: 0,
            canceled: 0,
            listed_revision: 0,
            renewals: None,
        }
    }

    /// Takes the bytes that are ready to send.
    pub fn take_output(&mut self) -> Vec<u8> {
        match &mut self.session {
            Session::Binary(session, _) => session.take_output(Vec::new()),
            Session::Grpc(http) => http.take_output(),
            Session::Gateway(gateway) => gateway.take_output(),
        }
    }

    /// Queues a request of the binary protocol, which may name a shard.
    pub fn request_to(&mut self, shard: Option<u16>, request: &impl ClientRequest) {
        let Session::Binary(session, _) = &mut self.session else {
            panic!("only the binary protocol names shards");
        };
        self.outstanding += 1;
        session.request_to(shard, request).expect("a small request fits");
    }

    /// Queues one put.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.outstanding += 1;
        match &mut self.session {
            Session::Binary(session, in_flight) => {
                in_flight.write(
                    session,
                    &Request::Put(PutRequest { key, value, ..PutRequest::default() }),
                );
            }
            Session::Grpc(http) => {
                http.call(b"/etcdserverpb.KV/Put", &put_message(key, value), None);
            }
            Session::Gateway(_) => panic!("{GATEWAY_LIMIT}"),
        }
    }

    /// Queues one linearizable get.
    pub fn get(&mut self, key: &[u8]) {
        self.outstanding += 1;
        match &mut self.session {
            Session::Binary(session, _) => {
                let range = RangeRequest { key, ..RangeRequest::default() };
                session.request(&Request::Range(range)).expect("a small request fits");
            }
            Session::Grpc(http) => {
                http.call(b"/etcdserverpb.KV/Range", &range_message(key), None);
            }
            Session::Gateway(gateway) => gateway.get(key),
        }
    }

    /// Queues a transaction of the shape that Kubernetes sends: it compares the key's revision, and
    /// then puts or gets the key. Any revision above 1 passes, so that the client need not track them.
    pub fn swap(&mut self, key: &[u8], value: &[u8]) {
        self.outstanding += 1;
        match &mut self.session {
            Session::Binary(session, in_flight) => {
                let (result, target) = (CompareResult::Greater, CompareTarget::Mod);
                let operand = Operand::ModRevision(1);
                let txn = TxnRequest {
                    compare: vec![Compare { result, target, key, range_end: b"", operand }],
                    success: vec![RequestOp::Put(PutRequest { key, value, ..Default::default() })],
                    failure: vec![RequestOp::Range(RangeRequest { key, ..Default::default() })],
                };
                in_flight.write(session, &Request::Txn(txn));
            }
            Session::Grpc(http) => {
                let mut txn = Vec::new();
                message(&mut txn, 1, 0, |compare| {
                    uint64(compare, 1, RESULT_GREATER);
                    uint64(compare, 2, TARGET_MOD);
                    bytes(compare, 3, key);
                    uint64(compare, 6, 1);
                });
                message(&mut txn, 2, 0, |op| bytes(op, 2, &put_message(key, value)));
                message(&mut txn, 3, 0, |op| bytes(op, 1, &range_message(key)));
                http.call(b"/etcdserverpb.KV/Txn", &txn, None);
            }
            Session::Gateway(_) => panic!("{GATEWAY_LIMIT}"),
        }
    }

    /// Queues a linearizable read of the keys in `[key, range_end)`.
    pub fn list(&mut self, key: &[u8], range_end: &[u8]) {
        self.outstanding += 1;
        match &mut self.session {
            Session::Binary(session, InFlight { lists, .. }) => {
                let range = RangeRequest { key, range_end, ..RangeRequest::default() };
                lists.push(session.request(&Request::Range(range)).expect("a small request fits"));
            }
            Session::Grpc(http) => {
                let request = interval_message(key, range_end);
                http.call(b"/etcdserverpb.KV/Range", &request, Some(grpc::decode_list));
            }
            Session::Gateway(_) => panic!("{GATEWAY_LIMIT}"),
        }
    }

    /// Queues a watch on the keys in `[key, range_end)`. It receives up to 64 MiB of events.
    pub fn watch(&mut self, key: &[u8], range_end: &[u8]) {
        self.watch_from(key, range_end, 0);
    }

    /// The same from a revision, where 0 stands for the next.
    pub fn watch_from(&mut self, key: &[u8], range_end: &[u8], start_revision: i64) {
        self.outstanding += 1;
        match &mut self.session {
            Session::Binary(session, _) => {
                let credit_bytes = WATCH_CREDIT_BYTES_MAX;
                let watch = WatchCreateRequest {
                    key,
                    range_end,
                    start_revision,
                    credit_bytes,
                    ..Default::default()
                };
                session.request(&Request::WatchCreate(watch)).expect("a small request fits");
            }
            Session::Grpc(http) => {
                let (mut create, mut request) = (interval_message(key, range_end), Vec::new());
                uint64(&mut create, 3, start_revision.cast_unsigned());
                bytes(&mut request, 1, &create);
                let stream = http.open(WATCH, Some(grpc::decode_watch));
                http.send(stream, &request);
            }
            Session::Gateway(gateway) if start_revision == 0 => gateway.watch(key, range_end),
            Session::Gateway(_) => panic!("{GATEWAY_LIMIT}"),
        }
    }

    /// Queues the grant of a lease with this ID.
    pub fn grant(&mut self, lease: u64, ttl_s: u64) {
        if let Session::Binary(..) = self.session {
            let (id, ttl_s) = (lease.cast_signed(), ttl_s.cast_signed());
            return self.request_to(None, &Request::LeaseGrant { id, ttl_s });
        }
        let mut request = Vec::new();
        uint64(&mut request, 1, ttl_s);
        uint64(&mut request, 2, lease);
        self.call("/etcdserverpb.Lease/LeaseGrant", &request, Reply::Ignored);
    }

    /// Queues the renewal of a lease. Over gRPC, a client's renewals share one stream.
    pub fn renew(&mut self, lease: u64) {
        if let Session::Binary(..) = self.session {
            return self.request_to(None, &Request::LeaseKeepAlive { id: lease.cast_signed() });
        }
        let stream = self.renewals.unwrap_or_else(|| {
            self.http().open(b"/etcdserverpb.Lease/LeaseKeepAlive", Some(grpc::decode_renewal))
        });
        self.renewals = Some(stream);
        let mut request = Vec::new();
        uint64(&mut request, 1, lease);
        self.request_on(stream, &request);
    }

    /// Queues any gRPC call with one request, and returns its stream.
    pub fn call(&mut self, path: &str, request: &[u8], reply: Reply) -> u32 {
        let decode: Option<grpc::Decode> = match reply {
            Reply::Ignored => None,
            Reply::Token => Some(grpc::decode_login),
            Reply::Items => Some(grpc::decode_items::<2>),
            Reply::LeaseKeys => Some(grpc::decode_items::<5>),
        };
        self.outstanding += 1;
        self.http().call(path.as_bytes(), request, decode)
    }

    /// Opens a gRPC stream for watches.
    pub fn open_watches(&mut self) -> u32 {
        self.http().open(WATCH, Some(grpc::decode_watch))
    }

    /// Queues the creation of a watch, or a renewal.
    pub fn request_on(&mut self, stream: u32, request: &[u8]) {
        self.outstanding += 1;
        self.send_on(stream, request);
    }

    /// Queues a message that does not count as a request in flight.
    pub fn send_on(&mut self, stream: u32, request: &[u8]) {
        self.http().send(stream, request);
    }

    /// Cancels a gRPC stream.
    pub fn reset(&mut self, stream: u32) {
        self.http().reset(stream);
    }

    /// Adds a header to all further gRPC calls.
    pub fn set_header(&mut self, name: &'static str, value: &[u8]) {
        self.http().metadata.insert(name, value.to_vec());
    }

    fn http(&mut self) -> &mut Http2 {
        let Session::Grpc(http) = &mut self.session else { panic!("this needs a gRPC client") };
        http
    }

    /// Consumes received bytes and returns the number of calls that they complete.
    pub fn take_responses(&mut self, bytes: &[u8]) -> u64 {
        self.received_bytes += bytes.len() as u64;
        let (mut responses, mut token) = (0, None);
        let mut on_received = |received| match received {
            Received::Response => responses += 1,
            Received::List { keys, revision } => {
                self.key_values += keys;
                self.listed_revision = revision;
            }
            Received::Events(0) => self.notices += 1,
            Received::Events(count) => self.key_values += count,
            Received::Canceled => self.canceled += 1,
            Received::Token(received) => token = Some(received),
        };
        match &mut self.session {
            Session::Binary(session, in_flight) => {
                let mut on_message =
                    |message: Message<'_>| read_binary(message, in_flight, &mut on_received);
                session.feed(bytes, &mut on_message).expect("the shard speaks the protocol");
            }
            Session::Grpc(http) => http.feed(bytes, &mut on_received),
            Session::Gateway(gateway) => gateway.feed(bytes, &mut on_received),
        }
        if let Some(token) = token {
            self.set_header("token", &token);
        }
        self.outstanding -= responses as usize;
        responses
    }
}

fn read_binary(
    message: Message<'_>,
    in_flight: &mut InFlight,
    on_received: &mut impl FnMut(Received),
) {
    let InFlight { lists, stamper, stamps } = in_flight;
    match message {
        Message::Response { opcode: Opcode::ConditionsReply, body, .. } => {
            stamper.epoch =
                ShardReport::decode_all(body, true).first().map_or(0, |report| report.epoch);
        }
        Message::Response { request_id, opcode, body } => {
            stamps.remove(&request_id).inspect(|stamp| stamper.end(stamp));
            if let Some(slot) = lists.iter().position(|id| *id == request_id) {
                lists.swap_remove(slot);
                let Ok((_, Answer::Range(range))) = Answer::decode(opcode, body) else {
                    panic!("a list got the response {opcode:?}");
                };
                let (keys, revision) = (range.kvs.len() as u64, range.revision.cast_unsigned());
                on_received(Received::List { keys, revision });
            } else if opcode == Opcode::LeaseKeepAliveReply {
                let renewal = Answer::decode(opcode, body);
                let is_alive =
                    matches!(renewal, Ok((_, Answer::LeaseKeepAlive { ttl_s: 1.., .. })));
                assert!(is_alive, "a lease has expired");
            }
            on_received(Received::Response);
        }
        Message::WatchCreated { .. } => on_received(Received::Response),
        Message::WatchEvents { events, .. } => on_received(Received::Events(events.len() as u64)),
        Message::Error { message, .. } | Message::Settled { message, .. } => {
            panic!("a call was refused: {message}")
        }
        _ => {}
    }
}

/// The fields that begin both a `RangeRequest` and a `WatchCreateRequest`.
fn interval_message(key: &[u8], range_end: &[u8]) -> Vec<u8> {
    let mut interval = range_message(key);
    bytes(&mut interval, 2, range_end);
    interval
}

fn range_message(key: &[u8]) -> Vec<u8> {
    let mut range = Vec::new();
    bytes(&mut range, 1, key);
    range
}

fn put_message(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut put = Vec::new();
    bytes(&mut put, 1, key);
    bytes(&mut put, 2, value);
    put
}

const WATCH: &[u8] = b"/etcdserverpb.Watch/Watch";
const GATEWAY_LIMIT: &str = "a client of the gateway only gets, and watches from the next revision";

/// Values of the protobuf enumerations in a comparison.
const RESULT_GREATER: u64 = 1;
const TARGET_MOD: u64 = 2;
