//! The gRPC requests that the tables send.

use cost::client::{Client, Reply};
use net::etcd::protobuf::writer::{bytes, bytes_element, uint64};

/// A protobuf message, which is built field by field.
#[derive(Default)]
pub struct Fields(pub Vec<u8>);

impl Fields {
    pub fn number(mut self, field: u32, number: u64) -> Fields {
        uint64(&mut self.0, field, number);
        self
    }

    pub fn bytes(mut self, field: u32, content: impl AsRef<[u8]>) -> Fields {
        bytes(&mut self.0, field, content.as_ref());
        self
    }

    pub fn message(mut self, field: u32, message: Fields) -> Fields {
        bytes_element(&mut self.0, field, &message.0);
        self
    }
}

/// A message whose first field is this name or key.
pub fn named(name: impl AsRef<[u8]>) -> Fields {
    Fields::default().bytes(1, name)
}

/// A message whose first field is this number.
pub fn numbered(number: u64) -> Fields {
    Fields::default().number(1, number)
}

pub fn key(number: u64) -> Vec<u8> {
    format!("key/{number:09}").into_bytes()
}

/// The range of all that [`key`] returns.
pub const KEYS: (&[u8], &[u8]) = (b"key/", b"key0");

/// Queues a call of one of etcd's main services, such as `KV/Put`.
pub fn call(client: &mut Client, method: &str, request: Fields) {
    call_for(client, method, request, Reply::Ignored);
}

pub fn call_for(client: &mut Client, method: &str, request: Fields, reply: Reply) {
    client.call(&format!("/etcdserverpb.{method}"), &request.0, reply);
}

pub fn revoke(client: &mut Client, lease: u64) {
    call(client, "Lease/LeaseRevoke", numbered(lease));
}

pub fn put_with_lease(client: &mut Client, key: &[u8], lease: u64) {
    call(client, "KV/Put", named(key).bytes(2, "value").number(3, lease));
}

/// Queues one transaction that puts all keys.
pub fn put_all(client: &mut Client, keys: impl Iterator<Item = Vec<u8>>, value: &[u8], lease: u64) {
    let put = |key| Fields::default().message(2, named(key).bytes(2, value).number(3, lease));
    call(client, "KV/Txn", keys.fold(Fields::default(), |txn, key| txn.message(2, put(key))));
}

pub fn delete_keys(client: &mut Client) {
    call(client, "KV/DeleteRange", named(KEYS.0).bytes(2, KEYS.1));
}

pub fn compact(client: &mut Client, revision: u64) {
    call(client, "KV/Compact", numbered(revision).number(2, 1));
}

/// Queues a watch with progress notices. A revision of 0 stands for the next.
pub fn watch(client: &mut Client, stream: u32, key: &[u8], revision: u64) {
    let create = named(key).number(3, revision).number(4, 1);
    client.request_on(stream, &Fields::default().message(1, create).0);
}

pub fn cancel_watch(client: &mut Client, stream: u32, watch: u64) {
    client.send_on(stream, &Fields::default().message(2, numbered(watch)).0);
}

pub fn request_progress(client: &mut Client, stream: u32) {
    client.send_on(stream, &Fields::default().message(3, Fields::default()).0);
}
