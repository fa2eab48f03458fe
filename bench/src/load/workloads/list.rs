//! The list workload: each call reads every key under the data set's prefix, in one response or in
//! pages at the revision of the first page. A list that lacks keys is a failure.

use std::rc::Rc;

use crate::client::{CallError, Connection, List, Page, prefix_end};
use crate::error::BenchError;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::recorder::{Call, Done};

pub(super) async fn run(
    generator: &Rc<Generator>,
    page_keys: Option<u32>,
) -> Result<(), BenchError> {
    generator.drive(generator.worker_numbers().map(|_| Lister { page_keys })).await
}

/// The position in a paged list.
pub(super) struct Cursor {
    key: Vec<u8>,
    range_end: Vec<u8>,
    /// The revision of the first page, or 0 before it.
    revision: i64,
}

impl Cursor {
    pub fn new(prefix: &[u8]) -> Cursor {
        Cursor { key: prefix.to_vec(), range_end: prefix_end(prefix), revision: 0 }
    }

    /// Reads the next `limit` keys; all of them if `limit` is 0.
    pub async fn next_page(
        &mut self,
        connection: &Connection,
        limit: u32,
    ) -> Result<Page, CallError> {
        let (key, range_end, revision) = (&self.key, &self.range_end, self.revision);
        let list = List { key, range_end, limit: limit.into(), revision, ..List::default() };
        let page = connection.list(&list).await?;
        if self.revision == 0 {
            self.revision = page.revision;
        }
        self.key.clone_from(&page.last_key);
        self.key.push(0);
        Ok(page)
    }
}

struct Lister {
    page_keys: Option<u32>,
}

impl Worker for Lister {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        _call: Call,
    ) -> Result<Done, Failure> {
        let mut cursor = Cursor::new(generator.data().prefix().as_bytes());
        let (mut keys, mut received_bytes) = (0, 0);
        loop {
            let page = cursor.next_page(connection, self.page_keys.unwrap_or(0)).await?;
            keys += page.keys;
            received_bytes += page.bytes;
            if !page.more || page.keys == 0 {
                break;
            }
            generator.recorder().note_progress();
        }
        if keys < generator.data().keys() {
            return Err(Failure::Unexpected("a list lacks keys; fill the data set first"));
        }
        Ok(Done { received_bytes, ..Done::default() })
    }
}
