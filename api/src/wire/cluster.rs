//! Binary-protocol encoding of the requests that manage members and leadership, and of member
//! lists.
//!
//! These requests have their own type so that a server without a cluster need not handle them (see
//! [`super::WireApplication::on_cluster_request`]). They mean the same as in etcd's Cluster and
//! Maintenance services.
//!
//! Source: docs/format/wire.md.

use zerocopy::little_endian::{I64, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::error::Malformed;
use super::limits::MEMBER_URLS_MAX;
use super::opcode::Opcode;
use super::reader::{Reader, check_flags, check_reserved, flag, push_text};
use crate::Member;

/// A request that lists or changes the members of the cluster, or moves its leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterRequest<'a> {
    /// Lists the members.
    MemberList {
        /// Whether to confirm with the leader that the list is current. Otherwise the member
        /// returns its local list.
        is_linearizable: bool,
    },
    /// Adds a member.
    MemberAdd {
        /// Whether the new member joins as a learner.
        is_learner: bool,
        /// The URLs at which the other members reach the new member.
        peer_urls: Vec<&'a str>,
    },
    /// Removes a member.
    MemberRemove {
        /// The ID of the member.
        id: u64,
    },
    /// Replaces a member's peer URLs.
    MemberUpdate {
        /// The ID of the member.
        id: u64,
        /// The new peer URLs.
        peer_urls: Vec<&'a str>,
    },
    /// Promotes a learner to a voter.
    MemberPromote {
        /// The ID of the learner.
        id: u64,
    },
    /// Transfers leadership to another member.
    MoveLeader {
        /// The ID of the member that is to lead.
        target_id: u64,
    },
}

impl<'a> ClusterRequest<'a> {
    /// The opcode of the request's frame.
    pub fn opcode(&self) -> Opcode {
        match self {
            ClusterRequest::MemberList { .. } => Opcode::MemberList,
            ClusterRequest::MemberAdd { .. } => Opcode::MemberAdd,
            ClusterRequest::MemberRemove { .. } => Opcode::MemberRemove,
            ClusterRequest::MemberUpdate { .. } => Opcode::MemberUpdate,
            ClusterRequest::MemberPromote { .. } => Opcode::MemberPromote,
            ClusterRequest::MoveLeader { .. } => Opcode::MoveLeader,
        }
    }

    /// Whether executing the request twice may differ from executing it once.
    pub fn is_write(&self) -> bool {
        !matches!(self, ClusterRequest::MemberList { .. })
    }

    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        match self {
            ClusterRequest::MemberList { is_linearizable } => push_bool(*is_linearizable, output),
            ClusterRequest::MemberAdd { is_learner, peer_urls } => {
                push_bool(*is_learner, output);
                peer_urls.iter().for_each(|url| push_text(output, url));
            }
            ClusterRequest::MemberUpdate { id, peer_urls } => {
                output.extend_from_slice(&id.to_le_bytes());
                peer_urls.iter().for_each(|url| push_text(output, url));
            }
            ClusterRequest::MemberRemove { id }
            | ClusterRequest::MemberPromote { id }
            | ClusterRequest::MoveLeader { target_id: id } => {
                output.extend_from_slice(&id.to_le_bytes());
            }
        }
    }

    /// Decodes the body of a client's frame. Returns `None` if the opcode is not that of a cluster
    /// request.
    pub(super) fn decode(
        opcode: Opcode,
        body: &'a [u8],
    ) -> Option<Result<ClusterRequest<'a>, Malformed>> {
        let reader = Reader::new(body);
        Some(match opcode {
            Opcode::MemberList => decode_list(reader),
            Opcode::MemberAdd => decode_add(reader),
            Opcode::MemberUpdate => decode_update(reader),
            Opcode::MemberRemove => decode_id(reader).map(|id| ClusterRequest::MemberRemove { id }),
            Opcode::MemberPromote => {
                decode_id(reader).map(|id| ClusterRequest::MemberPromote { id })
            }
            Opcode::MoveLeader => {
                decode_id(reader).map(|target_id| ClusterRequest::MoveLeader { target_id })
            }
            _ => return None,
        })
    }
}

fn push_bool(condition: bool, output: &mut Vec<u8>) {
    output.extend_from_slice(&i64::from(condition).to_le_bytes());
}

fn read_bool(reader: &mut Reader<'_>) -> Result<bool, Malformed> {
    match reader.fixed::<I64>()?.get() {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Malformed::Field("boolean")),
    }
}

fn decode_list(mut reader: Reader<'_>) -> Result<ClusterRequest<'_>, Malformed> {
    let is_linearizable = read_bool(&mut reader)?;
    reader.finish()?;
    Ok(ClusterRequest::MemberList { is_linearizable })
}

fn decode_add(mut reader: Reader<'_>) -> Result<ClusterRequest<'_>, Malformed> {
    let is_learner = read_bool(&mut reader)?;
    Ok(ClusterRequest::MemberAdd { is_learner, peer_urls: rest_as_urls(reader)? })
}

fn decode_update(mut reader: Reader<'_>) -> Result<ClusterRequest<'_>, Malformed> {
    let id = reader.fixed::<U64>()?.get();
    Ok(ClusterRequest::MemberUpdate { id, peer_urls: rest_as_urls(reader)? })
}

fn decode_id(mut reader: Reader<'_>) -> Result<u64, Malformed> {
    let id = reader.fixed::<U64>()?.get();
    reader.finish()?;
    Ok(id)
}

fn rest_as_urls(mut reader: Reader<'_>) -> Result<Vec<&str>, Malformed> {
    let mut urls = Vec::new();
    while !reader.is_empty() {
        if urls.len() == MEMBER_URLS_MAX {
            return Err(Malformed::Field("number of URLs"));
        }
        urls.push(reader.text()?);
    }
    Ok(urls)
}

#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct MemberFields {
    id: U64,
    peer_urls: U32,
    client_urls: U32,
    binary_urls: U32,
    flags: u8,
    reserved: [u8; 3],
}

const _: () = assert!(size_of::<MemberFields>() == 24);

const MEMBER_IS_LEARNER: u8 = 1;

/// The encoded size of a member with an empty name and no URLs.
const MEMBER_SIZE_BYTES_MIN: usize = size_of::<MemberFields>() + 4;

/// The encoded size of an empty string.
const TEXT_SIZE_BYTES_MIN: usize = 4;

pub(super) fn encode_members(members: &[Member], output: &mut Vec<u8>) {
    let count = |urls: &[String]| U32::new(urls.len().min(MEMBER_URLS_MAX) as u32);
    for member in members {
        let fields = MemberFields {
            id: U64::new(member.id),
            peer_urls: count(&member.peer_urls),
            client_urls: count(&member.client_urls),
            binary_urls: count(&member.binary_urls),
            flags: flag(member.is_learner, MEMBER_IS_LEARNER),
            reserved: [0; 3],
        };
        output.extend_from_slice(fields.as_bytes());
        push_text(output, &member.name);
        for urls in [&member.peer_urls, &member.client_urls, &member.binary_urls] {
            urls.iter().take(MEMBER_URLS_MAX).for_each(|url| push_text(output, url));
        }
    }
}

pub(super) fn decode_members(reader: &mut Reader<'_>) -> Result<Vec<Member>, Malformed> {
    let mut members = Vec::new();
    while !reader.is_empty() {
        reader.check_count(1, MEMBER_SIZE_BYTES_MIN)?;
        let fields: &MemberFields = reader.fixed()?;
        check_reserved(&fields.reserved)?;
        let is_learner = check_flags(fields.flags, MEMBER_IS_LEARNER)? != 0;
        let name = reader.text()?.to_owned();
        let peer_urls = urls(reader, fields.peer_urls.get())?;
        let client_urls = urls(reader, fields.client_urls.get())?;
        let binary_urls = urls(reader, fields.binary_urls.get())?;
        let id = fields.id.get();
        members.push(Member { id, name, peer_urls, client_urls, binary_urls, is_learner });
    }
    Ok(members)
}

fn urls(reader: &mut Reader<'_>, count: u32) -> Result<Vec<String>, Malformed> {
    let count = reader.check_count(count, TEXT_SIZE_BYTES_MIN)?;
    if MEMBER_URLS_MAX < count {
        return Err(Malformed::Field("number of URLs"));
    }
    (0..count).map(|_| reader.text().map(str::to_owned)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(request: &ClusterRequest<'_>, change: impl FnOnce(&mut Vec<u8>)) -> Option<String> {
        let mut body = Vec::new();
        request.encode(&mut body);
        change(&mut body);
        match ClusterRequest::decode(request.opcode(), &body).expect("an opcode of the cluster") {
            Ok(again) => Some(format!("{again:?}")),
            Err(_) => None,
        }
    }

    #[test]
    fn more_urls_than_the_bound_are_refused() {
        let urls = |count| ClusterRequest::MemberUpdate { id: 1, peer_urls: vec!["u"; count] };
        let largest = urls(MEMBER_URLS_MAX);
        assert_eq!(decoded(&largest, |_| {}), Some(format!("{largest:?}")));
        assert_eq!(decoded(&urls(MEMBER_URLS_MAX + 1), |_| {}), None);
    }

    #[test]
    fn a_boolean_is_0_or_1() {
        let request = ClusterRequest::MemberAdd { is_learner: true, peer_urls: vec!["http://a:1"] };
        assert_eq!(decoded(&request, |_| {}), Some(format!("{request:?}")));
        assert_eq!(decoded(&request, |body| body[0] = 2), None);
    }

    #[test]
    fn an_impossible_url_count_allocates_nothing() {
        let mut body = Vec::new();
        encode_members(&[Member { id: 3, ..Member::default() }], &mut body);
        body[8..12].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(decode_members(&mut Reader::new(&body)), Err(Malformed::Truncated));
    }
}
