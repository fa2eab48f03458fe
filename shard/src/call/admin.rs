//! The *administrative reads*, which list what a replica keeps in memory, and their responses. The
//! matches over [`Call`](super::Call) treat them alike, except for permissions and limits.

use api::status::{Code, Status};
use api::{AlarmType, Member, ResponseSize};
use net::etcd::decode::decode_message;
use net::etcd::proto::corestonepb::{LeasesRequest, LeasesResponse};

use super::size::{text_bytes, texts_bytes};

/// An administrative read.
#[derive(Clone, Debug)]
pub enum AdminRead {
    /// List the active alarms of one type, or of all types.
    Alarms(Option<AlarmType>),
    /// List the members.
    Members {
        /// Whether a local, possibly stale list is acceptable.
        serializable: bool,
    },
    /// List leases.
    Leases(LeaseQuery),
}

/// Which leases to list, and how.
#[derive(Clone, Debug)]
pub enum LeaseQuery {
    /// The IDs of all, earliest deadline first.
    Ids,
    /// A page of IDs and TTLs: the one after this ID, or the first.
    Page(Option<i64>),
    /// The TTLs of those of these that exist.
    Among(Box<[i64]>),
}

/// The response to an [`AdminRead`].
#[derive(Debug)]
#[allow(missing_docs)]
pub enum AdminResponse {
    /// Each alarm with the ID of its member.
    Alarms {
        revision: i64,
        alarms: Vec<(u64, AlarmType)>,
    },
    Members(Vec<Member>),
    LeaseIds {
        revision: i64,
        ids: api::LeaseIds,
    },
    LeaseTtls(LeasesResponse),
}

impl AdminRead {
    pub(super) fn is_serializable(&self) -> bool {
        match self {
            AdminRead::Alarms(_) => false,
            AdminRead::Members { serializable } => *serializable,
            AdminRead::Leases(query) => matches!(query, LeaseQuery::Ids),
        }
    }

    /// The memory that the call owns, besides the value itself.
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            AdminRead::Alarms(_) | AdminRead::Members { .. } => 0,
            AdminRead::Leases(LeaseQuery::Ids | LeaseQuery::Page(_)) => 0,
            AdminRead::Leases(LeaseQuery::Among(ids)) => size_of_val(&**ids),
        }
    }
}

impl LeaseQuery {
    /// The leases in a page.
    pub const PAGE_SIZE: usize = 16_384;
    /// The leases that one call may name.
    pub const IDS_MAX: usize = 1_024;

    /// Decodes a [`LeasesRequest`].
    pub(crate) fn decode(body: &[u8]) -> Result<LeaseQuery, Status> {
        const TOO_MANY: Status = Status::fixed(
            Code::InvalidArgument,
            "corestone: the request names too many leases; ask for at most 1024 at a time",
        );
        // A number takes 1 to 11 bytes here, and 8 once it is decoded.
        if 11 * (LeaseQuery::IDS_MAX + 1) < body.len() {
            return Err(TOO_MANY);
        }
        let LeasesRequest { after_id, ids } = decode_message(body)?;
        match ids.len() {
            0 => Ok(LeaseQuery::Page(Some(after_id).filter(|id| *id != 0))),
            1..=LeaseQuery::IDS_MAX => Ok(LeaseQuery::Among(ids.into())),
            _ => Err(TOO_MANY),
        }
    }
}

impl AdminResponse {
    /// The memory that the list takes.
    #[inline(never)]
    pub(crate) fn size(&self) -> ResponseSize {
        let member_bytes = |Member { name, peer_urls, client_urls, binary_urls, .. }: &Member| {
            let urls = [peer_urls, client_urls, binary_urls].map(|urls| texts_bytes(urls));
            text_bytes(name) + urls.iter().sum::<usize>()
        };
        let (bytes, items) = match self {
            AdminResponse::Alarms { alarms, .. } => (size_of_val(&alarms[..]), alarms.len()),
            AdminResponse::Members(all) => (all.iter().map(member_bytes).sum(), all.len()),
            AdminResponse::LeaseIds { ids, .. } => return ids.size(),
            AdminResponse::LeaseTtls(it) => (size_of_val(&it.leases[..]), it.leases.len()),
        };
        ResponseSize { bytes, items }
    }
}
