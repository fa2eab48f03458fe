//! Tests of the failover feature: its messages, and the interleaving and cancelling of long responses.

use super::*;
use crate::{KeyValue, RangeRequest, RangeResponse};

/// Responds to the failover requests, and leaves the others to the test.
struct Member;

const REPLY: HistoryReply =
    HistoryReply { is_contained: Some(false), id: 4, next_id: 5, next_term: 6 };

impl WireApplication for Member {
    fn on_request(&mut self, _: &mut Outbox, _: u64, _: Request<'_>) -> Flow {
        Flow::Continue
    }

    fn on_watch_credit(&mut self, _: &mut Outbox, _: u64, _: i64) {}

    fn on_failover_request(
        &mut self,
        outbox: &mut Outbox,
        id: u64,
        request: FailoverRequest,
    ) -> Flow {
        match request {
            FailoverRequest::Conditions => {
                let report = |number: u8| ShardReport { condition: number.into(), epoch: 7 };
                outbox.respond_with_conditions(id, (0..4).map(report))
            }
            FailoverRequest::History(point) => outbox.respond_with_history(
                id,
                WireResponseHeader { revision: point.revision, raft_term: point.id },
                REPLY,
            ),
        }
        Flow::Continue
    }
}

fn sessions(features: u64) -> (ClientSession, WireSession) {
    let server = WireSession::new(ServerIdentity::default(), ServerLimits::default());
    (
        ClientSession::new(&ClientHello { features, ..ClientHello::default() }),
        server.with_failover(9),
    )
}

fn send(client: &mut ClientSession, server: &mut WireSession) -> Vec<u8> {
    let sent = client.take_output(Vec::new());
    assert_eq!(server.feed(&sent, &mut Member), FeedOutcome::Drained);
    sent
}

/// The bytes of one of each message, for the golden file.
pub(super) fn checked_conversation() -> Vec<u8> {
    let (mut client, mut server) = sessions(FEATURE_FAILOVER);
    client.request(&FailoverRequest::Conditions).unwrap();
    let id =
        client.request(&FailoverRequest::History(HistoryPoint { revision: 7, id: 8 })).unwrap();
    client.cancel(id);
    let sent = send(&mut client, &mut server);
    let (received, mut bodies) = (server.outbox().take_output(Vec::new()), Vec::new());
    let mut on_message = |message: Message<'_>| {
        if let Message::Response { body, .. } = message {
            bodies.push(body.to_vec());
        }
    };
    client.feed(&received, &mut on_message).unwrap();
    assert_eq!((client.cluster_identity(), &bodies[0][..]), (9, &[0, 1, 2, 3][..]));
    assert_eq!(
        HistoryReply::decode(&bodies[1]),
        Ok((WireResponseHeader { revision: 7, raft_term: 8 }, REPLY))
    );
    [sent, received].concat()
}

/// Makes two long reads and a ping, and cancels the first read after its first frame if asked to. Returns
/// each response's ID and whether it succeeded, and the MiB received.
fn long_reads(features: u64, cancels: bool) -> (Vec<(u64, bool)>, usize) {
    let (mut client, mut server) = sessions(features);
    let mut range = RangeResponse::default();
    range.kvs.push(KeyValue { value: &vec![7; 2 << 20], ..KeyValue::default() });
    for _ in 0..2 {
        let id = client.request(&Request::Range(RangeRequest::default())).unwrap();
        send(&mut client, &mut server);
        server.outbox().respond(id, 1, WireResponse::Range(&range));
    }
    let mut received = server.outbox().take_output(Vec::new());
    client.ping();
    if cancels {
        client.cancel(1);
    }
    send(&mut client, &mut server);
    while server.outbox().has_output() {
        received.extend(server.outbox().take_output(Vec::new()));
    }
    let mut ended = Vec::new();
    let mut on_message = |message: Message<'_>| match message {
        Message::Response { request_id, .. } => ended.push((request_id, true)),
        Message::Error { request_id, .. } => ended.push((request_id, false)),
        _ => {}
    };
    client.feed(&received, &mut on_message).unwrap();
    assert_eq!((server.unsent_bytes(), client.is_reassembling()), (0, false));
    (ended, received.len() >> 20)
}

#[test]
fn short_responses_overtake_long_ones_only_with_the_feature() {
    assert_eq!(long_reads(FEATURE_FAILOVER, false), (vec![(3, true), (1, true), (2, true)], 4));
    assert_eq!(long_reads(0, false), (vec![(1, true), (2, true), (3, true)], 4));
}

#[test]
fn a_cancelled_response_is_not_sent_to_its_end() {
    assert_eq!(long_reads(FEATURE_FAILOVER, true), (vec![(3, true), (1, false), (2, true)], 2));
}

#[test]
fn unread_long_responses_stop_the_input_unless_there_is_only_one() {
    let (mut client, mut server) = sessions(FEATURE_FAILOVER);
    let congested = [limits::LONG_RESPONSES_BYTES_MAX >> 20, 1].map(|mebibytes| {
        let (mut range, value) = (RangeResponse::default(), &vec![7; 1 << 20]);
        (0..mebibytes).for_each(|_| range.kvs.push(KeyValue { value, ..KeyValue::default() }));
        let id = client.request(&Request::Range(RangeRequest::default())).unwrap();
        send(&mut client, &mut server);
        server.outbox().respond(id, 1, WireResponse::Range(&range));
        server.congested()
    });
    assert_eq!(congested, [false, true]);
}
