//! How a member responds to `Conditions`, `History` and `Cancel` when a client misuses them.

use std::io::{Read, Write};
use std::net::TcpStream;

use api::status::{KEYSPACE_NOT_FOUND, USER_EMPTY};
use api::wire::{
    ClientHello, ClientRequest, ClientSession, FEATURE_FAILOVER, FEATURES, FailoverRequest,
    HistoryPoint, HistoryReply, KeyspaceRequest, Message, Opcode, Password, Request,
};
use kit::process::Member;
use kit::tool::Tool;
use kit::wait::TIMEOUT;
use xxhash_rust::xxh3::xxh3_64;

use crate::support::{connect, create, enable_auth, options, run, start, until};

/// A connection with one request at a time.
pub struct Wire {
    socket: TcpStream,
    pub session: ClientSession,
}

impl Wire {
    pub fn to(member: &Member) -> Wire {
        let socket = TcpStream::connect(member.binary_address()).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let hello = ClientHello { features: FEATURES | FEATURE_FAILOVER, ..ClientHello::default() };
        Wire { socket, session: ClientSession::new(&hello) }
    }

    pub fn select(&mut self, name: &str) {
        self.call(None, &KeyspaceRequest::Select { name, id: 0 }).unwrap();
    }

    pub fn conditions(&mut self) -> Vec<u8> {
        self.call(None, &FailoverRequest::Conditions).unwrap()
    }

    fn history(
        &mut self,
        shard: Option<u16>,
        revision: i64,
        id: u64,
    ) -> Result<HistoryReply, String> {
        let body = self.call(shard, &FailoverRequest::History(HistoryPoint { revision, id }))?;
        Ok(HistoryReply::decode(&body).unwrap().1)
    }

    /// The session refuses to encode such frames.
    fn cancel_bad_ids(&mut self) {
        let mut output = self.session.take_output(Vec::new());
        for id in [0, 1, 1, 1000, u64::MAX] {
            let size_and_opcode = [32, 0, 0, 0, Opcode::Cancel as u8, 0, 0, 0];
            let header = [xxh3_64(&[]).to_le_bytes(), size_and_opcode, id.to_le_bytes()].concat();
            output.extend(xxh3_64(&header).to_le_bytes().into_iter().chain(header));
        }
        self.socket.write_all(&output).unwrap();
    }

    fn call(
        &mut self,
        shard: Option<u16>,
        request: &impl ClientRequest,
    ) -> Result<Vec<u8>, String> {
        let id = self.session.request_to(shard, request).unwrap();
        self.response(id)
    }

    /// Any other message fails the test.
    fn response(&mut self, id: u64) -> Result<Vec<u8>, String> {
        self.socket.write_all(&self.session.take_output(Vec::new())).unwrap();
        let (mut outcomes, mut buffer) = (Vec::new(), [0; 4096]);
        while outcomes.is_empty() {
            let size = self.socket.read(&mut buffer).unwrap();
            assert_ne!(size, 0, "the member closed the connection");
            let fed = self.session.feed(&buffer[..size], &mut |message| match message {
                Message::Hello(_) => {}
                Message::Response { request_id, body, .. } if request_id == id => {
                    outcomes.push(Ok(body.to_vec()))
                }
                Message::Error { request_id, message, .. } if request_id == id => {
                    outcomes.push(Err(message.to_owned()))
                }
                other => panic!("{other:?}"),
            });
            fed.unwrap();
        }
        assert_eq!(outcomes.len(), 1);
        outcomes.remove(0)
    }
}

#[test]
fn only_history_needs_a_login_and_bad_ids_do_no_harm() {
    let member = start(&[]);
    enable_auth(&Tool::ctl(&member));
    let mut wire = Wire::to(&member);
    wire.cancel_bad_ids();
    assert_eq!(wire.conditions(), [0]);
    assert_eq!(wire.history(None, 1, 0).unwrap_err(), USER_EMPTY.message);

    // A login cannot be cancelled.
    let login = Request::Authenticate { name: "bob", password: Password("secret") };
    let id = wire.session.request(&login).unwrap();
    wire.session.cancel(id);
    wire.response(id).unwrap();
    let own = wire.history(None, 1, 0).unwrap().id;
    for (revision, id, is_contained) in [
        (1, 0, None),
        (1, own, Some(true)),
        (1, !own, Some(false)),
        (i64::MAX, own, Some(false)),
        (i64::MIN, u64::MAX, Some(false)),
    ] {
        assert_eq!(wire.history(None, revision, id).unwrap().is_contained, is_contained);
    }

    // A read that is cancelled twice gets one response, whichever comes first.
    let read = Request::Range(api::RangeRequest { key: b"key", ..Default::default() });
    let id = wire.session.request(&read).unwrap();
    (0..2).for_each(|_| wire.session.cancel(id));
    let _ = wire.response(id);
    wire.call(None, &read).unwrap();
}

#[test]
fn a_missing_shard_or_a_dropped_keyspace_has_no_history() {
    run(async {
        let member = start(&["--cores=2"]);
        create(&member, "jobs", 2).await;
        let mut wire = Wire::to(&member);
        wire.select("jobs");
        until(async || wire.conditions() == [0, 0]).await;
        wire.history(Some(1), 1, 0).unwrap();
        for shard in [None, Some(2), Some(63)] {
            assert!(wire.history(shard, 1, 0).unwrap_err().contains("shard"));
        }
        connect(options([&member])).await.keyspace_drop("jobs").await.unwrap();
        until(async || wire.conditions().is_empty()).await;
        wire.cancel_bad_ids();
        assert_eq!(wire.history(Some(1), 1, 0).unwrap_err(), KEYSPACE_NOT_FOUND.message);
    });
}
