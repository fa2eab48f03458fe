//! `corestone ctl get --stream`, which reads a range of any size with `RangeStream`.
//!
//! Invariants:
//! - The output is that of an ordinary `get`. The header comes with the last message, so the formats
//!   that begin with it are printed at the end.
//! - A stream that ends without its header is a failure.

use corestone_client::{RangeRequest, RangeResponse};
use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use tonic::{Code, Status};

use super::adapter::convert;
use super::admin::client::{AdminClient, within};
use super::options::CtlOptions;
use super::output::header_of;
use super::printer::{Format, Printer};
use crate::common::failure::{EXIT_ERROR, Failure};

const INCOMPLETE: &str = "the server ended the stream before the end of the range; try again";

/// Prints a range. Returns `false`, with nothing printed, if the server cannot stream it. The command
/// timeout applies to each message.
pub(super) async fn run(
    range: &RangeRequest<'_>,
    options: &CtlOptions,
    printer: &Printer<RangeResponse>,
) -> Result<bool, Failure> {
    let (client, limit) = (AdminClient::connect(options).await?, options.request_timeout);
    let opening = async {
        let request = convert::range_request(range);
        let mut stream =
            client.stream::<pb::RangeStreamResponse>(Method::RangeStream, request).await?;
        Ok::<_, Status>((stream.message().await?, stream))
    };
    let (mut next, mut stream) = match within(limit, opening).await {
        Err(status) if status.code() == Code::Unimplemented => return Ok(false),
        opened => opened?,
    };
    let mut kvs = Vec::new();
    while let Some(message) = next {
        let mut chunk = message.range_response.unwrap_or_default();
        let is_last = chunk.header.is_some();
        kvs.append(&mut chunk.kvs);
        if is_last || printer.format == Format::Simple {
            chunk.kvs = std::mem::take(&mut kvs);
            printer.show_at(header_of(chunk.header), &convert::range(chunk), None)?;
        }
        if is_last {
            return Ok(true);
        }
        next = within(limit, stream.message()).await?;
    }
    Err(Failure::new(EXIT_ERROR, INCOMPLETE))
}
