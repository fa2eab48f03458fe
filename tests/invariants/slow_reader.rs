//! A test fixture for a streaming gRPC call to a member of a [`Group`], which the test reads one
//! window at a time.

use net::etcd::method::Method;
use prost::Message;
use shard::input::{ConnectionId, ListenerKind};
use sim::clients::grpc::slow_call::SlowCall;

use super::group::Group;

pub struct SlowReader<R> {
    pub call: SlowCall,
    pub responses: Vec<R>,
    pub connection: ConnectionId,
    slot: usize,
}

impl<R: Message + Default> SlowReader<R> {
    /// Sends the first request, and reads the first window.
    pub fn open(group: &mut Group, slot: usize, method: Method, request: &impl Message) -> Self {
        SlowReader::begin(group, slot, SlowCall::new(method), request)
    }

    /// Like `open`, for a call that the test has made.
    pub fn begin(group: &mut Group, slot: usize, call: SlowCall, request: &impl Message) -> Self {
        let connection = group.member(slot).connect(ListenerKind::Client);
        let mut reader = SlowReader { call, responses: Vec::new(), connection, slot };
        reader.send(group, request);
        reader
    }

    /// Sends a request on the call, and reads one window.
    pub fn send(&mut self, group: &mut Group, request: &impl Message) {
        self.call.send(request);
        self.read(group);
    }

    /// Reads one window, and returns whether anything arrived.
    pub fn read(&mut self, group: &mut Group) -> bool {
        let output = self.call.read_on();
        if !output.is_empty() {
            group.member(self.slot).receive(self.connection, output);
        }
        group.advance(4_000);
        let input = group.member(self.slot).take_sent(self.connection);
        self.responses.extend(self.call.feed(&input));
        !input.is_empty()
    }

    /// Reads until the member has nothing more to send.
    pub fn drain(&mut self, group: &mut Group) {
        while self.read(group) {}
    }
}
