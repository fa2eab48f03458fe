//! Tests of keyspaces in the binary protocol: the bytes of its requests and responses, their
//! decoding by the other side, and the frames that may name a shard.

use super::frame::{begin_frame, end_request};
use super::*;
use crate::keyspace::{KeyspaceOptions, Retention, SHARDS_MAX};

/// Records each request with its shard.
#[derive(Default)]
struct Recorder(Vec<String>);

impl WireApplication for Recorder {
    fn on_request(&mut self, outbox: &mut Outbox, _: u64, request: Request<'_>) -> Flow {
        self.0.push(format!("{:?}", (outbox.request_shard(), request)));
        Flow::Continue
    }

    fn on_keyspace_request(&mut self, out: &mut Outbox, _: u64, it: KeyspaceRequest<'_>) -> Flow {
        self.0.push(format!("{:?}", (out.request_shard(), it)));
        Flow::Continue
    }

    fn on_watch_credit(&mut self, _: &mut Outbox, _: u64, _: i64) {}
}

const OPTIONS: KeyspaceOptions = KeyspaceOptions {
    shards: 3,
    quota_bytes: -1,
    retention: Retention::Seconds(60),
    is_restored: true,
};

/// One request of each kind, with its shard and its response.
fn exchanges() -> Vec<(Option<u16>, KeyspaceRequest<'static>, KeyspaceReply)> {
    let info = |name: &str, id, kind, retention| KeyspaceInfo {
        name: name.to_owned(),
        id,
        kind,
        options: KeyspaceOptions { retention, ..KeyspaceOptions::default() },
    };
    let list = vec![
        info("default", 1, KeyspaceKind::Default, Retention::Inherited),
        info("a", 9, KeyspaceKind::Hosted, Retention::Unlimited),
        info("b", 12, KeyspaceKind::Fixed, Retention::Revisions(100)),
    ];
    let created = KeyspaceReply::Create(KeyspaceInfo { options: OPTIONS, ..list[1].clone() });
    let map = ShardMap { id: 9, cores: vec![1, 0, 1] };
    vec![
        (Some(2), KeyspaceRequest::Select { name: "a", id: 9 }, KeyspaceReply::Select(map)),
        (Some(0), KeyspaceRequest::Leader, KeyspaceReply::Leader(0x1f)),
        (None, KeyspaceRequest::Create { name: "a", options: OPTIONS }, created),
        (None, KeyspaceRequest::List, KeyspaceReply::List(list)),
        (None, KeyspaceRequest::Drop { name: "a" }, KeyspaceReply::Drop),
        (Some(SHARDS_MAX - 1), KeyspaceRequest::Import { batch: b"\0b" }, KeyspaceReply::Import),
    ]
}

fn server() -> WireSession {
    WireSession::new(ServerIdentity::default(), ServerLimits::default())
}

/// Runs [`exchanges`] and checks what each side decodes. Returns the bytes that both sent.
pub(super) fn checked_conversation() -> Vec<u8> {
    let (mut client, mut server) = (ClientSession::new(&ClientHello::default()), server());
    let mut expected = Vec::new();
    for (shard, request, _) in exchanges() {
        client.request_to(shard, &request).unwrap();
        expected.push(format!("{:?}", (shard, request)));
    }
    let mut recorder = Recorder::default();
    assert_eq!(server.feed(client.output(), &mut recorder), FeedOutcome::Drained);
    assert_eq!(recorder.0, expected);

    let (mut expected, mut decoded) = (Vec::new(), Vec::new());
    for ((_, _, reply), id) in exchanges().into_iter().zip(1..) {
        server.outbox().respond(id, 2, WireResponse::Keyspace { revision: 8, reply: &reply });
        expected.push((WireResponseHeader { revision: 8, raft_term: 2 }, reply));
    }
    let mut on_message = |message: Message<'_>| {
        if let Message::Response { opcode, body, .. } = message {
            decoded.push(KeyspaceReply::decode(opcode, body).unwrap());
        }
    };
    client.feed(server.outbox().output(), &mut on_message).unwrap();
    assert_eq!(decoded, expected);
    [client.output(), server.outbox().output()].concat()
}

#[test]
fn a_body_of_the_wrong_size_is_refused() {
    for (_, request, reply) in exchanges() {
        let (mut asked, mut replied) = (Vec::new(), vec![0; 16]);
        request.encode(&mut asked);
        reply.encode(&mut replied);
        let decodes = |body| KeyspaceRequest::decode(request.opcode(), body).unwrap().is_ok();
        if !matches!(request, KeyspaceRequest::Import { .. }) {
            assert!((0..asked.len()).all(|size| !decodes(&asked[..size])), "{request:?}");
            let longer = [&asked[..], &[0]].concat();
            assert!(!decodes(&longer), "{request:?}");
        }
        let decoded = |body| KeyspaceReply::decode(reply.opcode(), body).map(|(_, it)| it);
        assert!((0..replied.len()).all(|size| decoded(&replied[..size]) != Ok(reply.clone())));
        let longer = [&replied[..], &[0]].concat();
        assert!(decoded(&longer).is_err(), "{reply:?}");
    }
}

#[test]
fn invalid_options_and_shard_maps_are_refused() {
    let mut body = Vec::new();
    KeyspaceRequest::Create { name: "a", options: OPTIONS }.encode(&mut body);
    let retention = Malformed::Field("retention");
    for (at, value, error) in [
        (18, 4, retention),
        (18, 1, retention),
        (19, 2, Malformed::Flags),
        (20, 1, Malformed::Reserved),
    ] {
        let mut body = body.clone();
        body[at] = value;
        assert_eq!(KeyspaceRequest::decode(Opcode::KeyspaceCreate, &body), Some(Err(error)));
    }
    for shards in [0, usize::from(SHARDS_MAX) + 1] {
        let mut body = vec![0; 16];
        KeyspaceReply::Select(ShardMap { id: 1, cores: vec![0; shards] }).encode(&mut body);
        let decoded = KeyspaceReply::decode(Opcode::KeyspaceSelectReply, &body);
        assert_eq!(decoded, Err(Malformed::Field("number of shards")));
    }
}

#[test]
fn only_the_requests_of_a_client_with_the_feature_name_a_shard() {
    let frame = |opcode, shard, id| {
        let mut bytes = Vec::new();
        let start = begin_frame(&mut bytes);
        end_request(&mut bytes, start, (opcode, 0, shard), id);
        bytes
    };
    let serve = |features, frames: &[Vec<u8>]| {
        let client = ClientSession::new(&ClientHello { features, ..ClientHello::default() });
        let mut recorder = Recorder::default();
        let outcome = server().feed(&[client.output(), &frames.concat()].concat(), &mut recorder);
        (outcome, recorder.0.join(" "))
    };
    let requests = [frame(Opcode::Status, u16::MAX, 1), frame(Opcode::Leases, 0, 2)];
    let served = "(Some(65534), Status) (None, Leases)".to_owned();
    assert_eq!(serve(FEATURES, &requests), (FeedOutcome::Drained, served));
    assert_eq!(serve(FEATURE_VERSIONS, &requests), (FeedOutcome::Closed, String::new()));
    let cancel = |shard| [frame(Opcode::Ping, 0, 1), frame(Opcode::WatchCancel, shard, 1)];
    assert_eq!(serve(FEATURES, &cancel(0)).0, FeedOutcome::Drained);
    assert_eq!(serve(FEATURES, &cancel(1)).0, FeedOutcome::Closed);

    let mut client = ClientSession::new(&ClientHello::default());
    let fed = client.feed(&frame(Opcode::Error, 1, 0), &mut |_| {});
    assert_eq!(fed, Err(Malformed::Reserved));
}

#[test]
fn a_selection_behind_an_unfinished_request_closes_the_connection() {
    let mut client = ClientSession::new(&ClientHello::default());
    client.request(&Request::Status).unwrap();
    client.request(&KeyspaceRequest::Select { name: "a", id: 0 }).unwrap();
    client.request(&Request::Leases).unwrap();
    let mut recorder = Recorder::default();
    assert_eq!(server().feed(client.output(), &mut recorder), FeedOutcome::Closed);
    assert_eq!(recorder.0, ["(None, Status)"]);
}

#[test]
fn held_input_is_processed_after_its_release() {
    let (mut client, mut server) = (ClientSession::new(&ClientHello::default()), server());
    client.request(&Request::Status).unwrap();
    let mut recorder = Recorder::default();
    server.outbox().hold_input(true);
    assert_eq!(server.feed(client.output(), &mut recorder), FeedOutcome::Paused);
    assert!(server.congested() && recorder.0.is_empty());
    server.outbox().hold_input(false);
    assert_eq!(server.feed(&[], &mut recorder), FeedOutcome::Drained);
    assert_eq!(recorder.0, ["(None, Status)"]);
}
