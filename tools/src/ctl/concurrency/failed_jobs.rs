//! `corestone ctl queue failed` and `queue retry`, for the jobs that consumers have set aside.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use corestone_client::{
    Client, Computed, RangeRequest, RangeResponse, Response, SortOrder, prefix_end,
};

use super::connect;
use crate::common::failure::{EXIT_ERROR, Failure};
use crate::ctl::computed;
use crate::ctl::invocation::Invocation;
use crate::ctl::output::keys;
use crate::ctl::printer::Printer;

/// The jobs that are read at a time. Each may have a large value.
const PAGE_JOBS: i64 = 16;

pub(super) async fn list(name: &[u8], ctl: &Invocation) -> Result<(), Failure> {
    let (options, printer) = ctl.start(keys::GET).await?;
    let client = connect(options, name).await?;
    let (mut header, mut all) = (Default::default(), RangeResponse::default());
    for_each_page(&client, name, async |page| {
        (header, all.revision) = (page.header, page.revision);
        all.count += page.kvs.len() as i64;
        page.kvs.iter().for_each(|job| all.kvs.push(job));
        Ok(())
    })
    .await?;
    printer.show_at(header, &all, None)
}

pub(super) async fn retry(name: &[u8], keys: &[OsString], ctl: &Invocation) -> Result<(), Failure> {
    let (options, printer) = ctl.start(computed::RESULT).await?;
    let client = connect(options, name).await?;
    if keys.is_empty() {
        let each = async |page: &_| retry_page(&client, name, page, &printer).await.map(drop);
        return for_each_page(&client, name, each).await;
    }
    for key in keys {
        if retry_page(&client, name, &client.get(key.as_bytes()).await?, &printer).await? == 0 {
            let message = format!(
                "{key:?} is no failed job of this queue, or a consumer holds it; see `corestone ctl \
                 queue failed`"
            );
            return Err(Failure::new(EXIT_ERROR, message));
        }
    }
    Ok(())
}

/// Returns how many jobs it has moved.
async fn retry_page(
    client: &Client,
    name: &[u8],
    page: &Response<RangeResponse>,
    printer: &Printer<Computed>,
) -> Result<usize, Failure> {
    let mut moved = 0;
    for job in page.kvs.iter() {
        if let Some(key) = client.retry_failed_job(name, job).await? {
            printer.show_at(page.header, &Computed::Key(key), None)?;
            moved += 1;
        }
    }
    Ok(moved)
}

/// It leaves out the jobs that fail meanwhile, or retrying them might never end.
async fn for_each_page(
    client: &Client,
    name: &[u8],
    mut each: impl AsyncFnMut(&Response<RangeResponse>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut key = client.failed_jobs_prefix(name)?;
    let all = RangeRequest { range_end: &prefix_end(&key), ..RangeRequest::default() };
    let last = RangeRequest {
        key: &key,
        limit: 1,
        sort_order: SortOrder::Descend,
        keys_only: true,
        ..all
    };
    let last = client.range(last).await?;
    let Some(end) = last.kvs.first().map(|job| [job.key, &[0]].concat()) else {
        return each(&last).await;
    };
    loop {
        let page = client
            .range(RangeRequest { key: &key, range_end: &end, limit: PAGE_JOBS, ..all })
            .await?;
        each(&page).await?;
        match page.kvs.iter().last().filter(|_| page.more) {
            Some(job) => key = [job.key, &[0]].concat(),
            None => return Ok(()),
        }
    }
}
