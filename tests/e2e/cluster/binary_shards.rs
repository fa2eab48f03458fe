//! Tests a sharded keyspace through the binary protocol itself, without the routing that
//! `corestone-client` adds: its creation, shard map, leaders, logins and drop.

use std::io::{Read, Write};
use std::net::TcpStream;

use api::keyspace::{KeyspaceOptions, shard_of};
use api::status::KEYSPACE_NOT_FOUND;
use api::wire::{
    Answer, ClientHello, ClientRequest, ClientSession, ClusterRequest, KeyspaceReply,
    KeyspaceRequest, Message, Opcode, Password, Request, ShardMap, WatchCreateRequest,
};
use api::{PutRequest, status};
use kit::process::{Cluster, Member};

use crate::query::{RETRY, retry_rpc};
use crate::{TIMEOUT, corestone, run_exclusively};

const SHARDS: u16 = 4;

/// The opcode and body of a response, or the text of an error.
type Reply = Result<(Opcode, Vec<u8>), String>;

/// A blocking connection with one request at a time.
struct Connection {
    socket: TcpStream,
    session: ClientSession,
}

impl Connection {
    fn open(member: &Member) -> Connection {
        let socket = TcpStream::connect(member.binary_address()).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        Connection { socket, session: ClientSession::new(&ClientHello::default()) }
    }

    fn call(&mut self, shard: Option<u16>, request: &impl ClientRequest) -> Reply {
        self.session.request_to(shard, request).unwrap();
        self.socket.write_all(&self.session.take_output(Vec::new())).unwrap();
        self.receive()
    }

    fn receive(&mut self) -> Reply {
        let (mut reply, mut bytes) = (None, [0; 4096]);
        while reply.is_none() {
            let size = self.socket.read(&mut bytes).unwrap();
            assert!(0 < size, "the member closed the connection");
            let mut keep = |message: Message<'_>| match message {
                Message::Response { opcode, body, .. } => reply = Some(Ok((opcode, body.to_vec()))),
                Message::WatchCreated { .. } => reply = Some(Ok((Opcode::WatchCreated, vec![]))),
                Message::Error { message, .. } => reply = Some(Err(message.to_owned())),
                _ => {}
            };
            self.session.feed(&bytes[..size], &mut keep).unwrap();
        }
        reply.unwrap()
    }

    fn ask(&mut self, shard: Option<u16>, request: KeyspaceRequest<'_>) -> KeyspaceReply {
        let (opcode, body) = self.call(shard, &request).unwrap();
        KeyspaceReply::decode(opcode, &body).unwrap().1
    }

    fn log_in(&mut self, shard: Option<u16>) {
        self.call(shard, &Request::Authenticate { name: "root", password: Password("pw") })
            .unwrap();
    }

    fn select(&mut self, shard: u16) -> ShardMap {
        match self.ask(Some(shard), KeyspaceRequest::Select { name: "wide", id: 0 }) {
            KeyspaceReply::Select(map) => map,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_sharded_keyspace_is_created_used_and_dropped() {
    let _guard = run_exclusively();
    let cluster = Cluster::start(&corestone(), 3, &["--cores=2", "--bcrypt-cost=4"]);
    let url = cluster.client_url(0);
    retry_rpc(&url, "Auth.UserAdd", r#"name: "root" password: "pw""#);
    retry_rpc(&url, "Auth.UserGrantRole", r#"user: "root" role: "root""#);
    retry_rpc(&url, "Auth.AuthEnable", "");

    let no_user = Err(status::from_reject(api::Reject::UserEmpty).message.into_owned());
    let mut admin = Connection::open(&cluster.members()[0]);
    let options = KeyspaceOptions { shards: SHARDS, ..KeyspaceOptions::default() };
    let create = KeyspaceRequest::Create { name: "wide", options };
    assert_eq!(admin.call(None, &create), no_user);
    admin.log_in(None);
    let KeyspaceReply::Create(created) = admin.ask(None, create) else { panic!("not created") };
    let KeyspaceReply::List(list) = admin.ask(None, KeyspaceRequest::List) else { panic!() };
    assert_eq!((&*list[0].name, &list[1..]), ("default", std::slice::from_ref(&created)));

    let mut user = Connection::open(&cluster.members()[1]);
    let map = user.select(1);
    assert_eq!((map.id, &map.cores[..]), (created.id, &[1, 0, 1, 0][..]));
    for shard in 0..SHARDS {
        let mut keys = (0..=u8::MAX).map(|byte| [byte]);
        let key = keys.find(|key| shard_of(key, SHARDS) == shard).unwrap();
        let put = Request::Put(PutRequest { key: &key, ..PutRequest::default() });
        RETRY.until(&format!("shard {shard} has a leader"), || {
            user.ask(Some(shard), KeyspaceRequest::Leader) != KeyspaceReply::Leader(0)
        });
        assert_eq!(user.call(Some(shard), &put), no_user);
        user.log_in(Some(shard));
        let (opcode, body) = user.call(Some(shard), &put).unwrap();
        assert_eq!(Answer::decode(opcode, &body).unwrap().0.revision, 2);
    }
    let list = ClusterRequest::MemberList { is_linearizable: true };
    let [of_default, of_wide] = [&mut admin, &mut user].map(|connection| {
        let (opcode, body) = connection.call(None, &list).unwrap();
        Answer::decode(opcode, &body).unwrap().1
    });
    assert_eq!(of_wide, of_default, "clients find the leaders' URLs in this list");
    let drop = KeyspaceRequest::Drop { name: "wide" };
    assert!(user.call(None, &drop).unwrap_err().contains("only the default keyspace"));

    let watch = WatchCreateRequest { key: b"\0", range_end: b"\0", ..Default::default() };
    assert_eq!(user.call(Some(2), &Request::WatchCreate(watch)).unwrap().0, Opcode::WatchCreated);
    assert_eq!(admin.ask(None, drop), KeyspaceReply::Drop);
    let unknown = Err(KEYSPACE_NOT_FOUND.message.into_owned());
    assert_eq!(user.receive(), unknown);
    assert_eq!(user.call(Some(0), &Request::Leases), unknown);
}
