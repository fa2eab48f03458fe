//! A test fixture: a [`Group`] whose keys take 2 MB, which is more than a member sends ahead of its
//! client. Each revision has one event.

use api::PutRequest;
use api::wire::Request;

use super::group::Group;

pub struct Filled<const KEYS: u8> {
    pub group: Group,
    pub revision: i64,
}

impl<const KEYS: u8> Filled<KEYS> {
    pub const VALUE_BYTES: usize = 2_000_000 / KEYS as usize;

    pub fn new(group: Group) -> Self {
        let mut filled = Filled { group, revision: 1 };
        filled.overwrite();
        filled
    }

    pub fn call(&mut self, request: &Request<'_>) {
        let leader = self.group.leader().unwrap();
        let mut client = self.group.connect(leader);
        self.group.call(leader, &mut client, request).unwrap();
    }

    /// Each byte of the value is the put's revision.
    pub fn put(&mut self, key: &[u8], size_bytes: usize) {
        self.revision += 1;
        let value = vec![self.revision as u8; size_bytes];
        self.call(&Request::Put(PutRequest { key, value: &value, ..PutRequest::default() }));
    }

    pub fn overwrite(&mut self) {
        (0..KEYS).for_each(|key| self.put(&[b'k', key], Self::VALUE_BYTES));
    }
}
