//! `corestone ctl ls`, which prints the keys and folders directly under a prefix.
//!
//! Invariant: all pages are read at the revision, or the cursor, of the first.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use clap::Args;
use corestone_client::{Cursor, ListRequest, RangeResponse, next_start};

use super::invocation::Invocation;
use super::output::keys;
use super::printer::Format;
use super::requests::is_serializable;
use super::store::Store;
use crate::common::failure::Failure;

/// The most keys and folders in one response.
const PAGE_ROWS_MAX: i64 = 1000;

#[derive(Clone, Debug, Args)]
pub(super) struct LsArguments {
    /// What the keys begin with, such as jobs/ [default: all keys]
    prefix: Option<OsString>,
    /// What ends a folder's name
    #[arg(long, default_value = "/")]
    delimiter: OsString,
    /// List as of this revision; 0 means the newest
    #[arg(long, default_value_t = 0)]
    rev: i64,
    /// List a sharded keyspace as of this cursor, which has one revision per shard
    #[arg(long, conflicts_with = "rev")]
    cursor: Option<Cursor>,
    /// Print at most this many keys and folders; 0 means no limit
    #[arg(long, default_value_t = 0)]
    limit: i64,
    /// Read consistency: l (linearizable) or s (serializable, which may be stale)
    #[arg(long, default_value = "l")]
    consistency: String,
}

/// The `simple` format prints each page as it arrives, and `json` one object at the end.
pub(super) async fn run(ls: LsArguments, ctl: &Invocation) -> Result<(), Failure> {
    let (options, printer) = ctl.start(keys::LS).await?;
    let mut request = ListRequest {
        prefix: ls.prefix.as_deref().unwrap_or_default().as_bytes(),
        delimiter: ls.delimiter.as_bytes(),
        revision: ls.rev,
        serializable: is_serializable(&ls.consistency)?,
        keys_only: true,
        ..ListRequest::default()
    };
    let (store, rows_max) =
        (Store::connect(options).await?, if 0 < ls.limit { ls.limit } else { i64::MAX });
    let (mut all, mut cursor, mut start) = (RangeResponse::default(), ls.cursor, Vec::new());
    let mut first_header = None;
    let header = loop {
        let limit = PAGE_ROWS_MAX.min(rows_max - all.count);
        let page;
        (page, cursor) =
            store.list(ListRequest { start: &start, limit, ..request }, cursor.as_ref()).await?;
        let header = *first_header.get_or_insert(page.header);
        if cursor.is_none() && request.revision <= 0 {
            request.revision = header.revision;
        }
        (all.count, all.more) = (all.count + page.kvs.len() as i64, page.more);
        if printer.format == Format::Json {
            page.kvs.iter().for_each(|kv| all.kvs.push(kv));
        } else {
            printer.show(&page)?;
        }
        match page.kvs.iter().last() {
            Some(last) if page.more && all.count < rows_max => start = next_start(&last),
            _ => break header,
        }
    };
    if printer.format == Format::Json {
        printer.show_at(header, &all, cursor.as_ref())?;
    }
    Ok(())
}
