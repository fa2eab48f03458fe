//! The calls of the Insight service, which shows what fills a keyspace and which clients load it.

use api::status::{Code, Status};
use engine::mvcc::read::usage::{KEY_BYTES_MAX, Levels, UsageOptions};
use net::etcd::proto::corestonepb::top_request::Order;
use net::etcd::proto::corestonepb::{
    OverviewResponse, TopRequest, TopResponse, UsageRequest, UsageResponse,
};

use super::{PERIOD_S_MAX, Recent};

const DEPTH_MAX: u32 = 16;
const PREFIXES_MAX: u32 = 1_000;
/// The most entries in any other list.
const ROWS_MAX: u32 = 100;

/// A validated request of the Insight service.
#[derive(Debug)]
pub enum InsightCall {
    /// Measure the keys under a prefix.
    Usage {
        /// What to measure. The replica fills in the intervals that the caller may read.
        options: UsageOptions,
        /// Whether a local, possibly stale state is acceptable.
        serializable: bool,
    },
    /// Summarise the latest requests.
    Top(TopQuery),
    /// Describe the member and the caller.
    Overview,
}

/// The parameters of [`InsightCall::Top`].
#[derive(Debug)]
pub struct TopQuery {
    pub(crate) levels: Levels,
    pub(crate) rows_max: usize,
    pub(crate) period_s: u32,
    pub(crate) order: Order,
    /// The core that runs the replica fills this in.
    pub(crate) recent: Recent,
}

/// The response to an [`InsightCall`].
#[derive(Debug)]
#[allow(missing_docs)]
pub enum InsightResponse {
    Usage(UsageResponse),
    Top(TopResponse),
    Overview(OverviewResponse),
}

impl InsightCall {
    pub(crate) fn usage(request: &UsageRequest) -> Result<InsightCall, Status> {
        let depth = bounded("depth", request.depth, 0, DEPTH_MAX)?;
        let options = UsageOptions {
            levels: levels(&request.prefix, &request.separator, depth)?,
            intervals: Vec::new(),
            prefixes_max: bounded("limit of prefixes", request.prefix_limit, 50, PREFIXES_MAX)?,
            keys_max: bounded("limit of keys", request.key_limit, 10, ROWS_MAX)?,
        };
        Ok(InsightCall::Usage { options, serializable: request.serializable })
    }

    pub(crate) fn top(request: &TopRequest) -> Result<InsightCall, Status> {
        let depth = bounded("depth", request.depth, 2, DEPTH_MAX)?;
        Ok(InsightCall::Top(TopQuery {
            levels: levels(&request.prefix, &request.separator, depth)?,
            rows_max: bounded("limit", request.limit, 10, ROWS_MAX)?,
            period_s: bounded("number of seconds", request.seconds, 5, PERIOD_S_MAX)? as u32,
            order: request.order(),
            recent: Recent::default(),
        }))
    }
}

/// Checks a number of a request, in which 0 stands for `default`.
fn bounded(name: &str, value: u32, default: u32, max: u32) -> Result<usize, Status> {
    match value {
        0 => Ok(default as usize),
        _ if value <= max => Ok(value as usize),
        _ => Err(invalid(&format!("the {name} must be at most {max}"))),
    }
}

fn levels(prefix: &[u8], separator: &[u8], depth: usize) -> Result<Levels, Status> {
    let separator = match separator {
        [] => b'/',
        [byte] => *byte,
        _ => return Err(invalid("the separator must be one byte")),
    };
    if KEY_BYTES_MAX < prefix.len() {
        return Err(invalid(&format!("the prefix must have at most {KEY_BYTES_MAX} bytes")));
    }
    Ok(Levels { prefix: prefix.to_vec(), separator, depth })
}

fn invalid(reason: &str) -> Status {
    Status::new(Code::InvalidArgument, format!("corestone: {reason}"))
}
