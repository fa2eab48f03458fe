//! Binary-protocol encoding of the requests that select and administer keyspaces, and of their
//! responses.
//!
//! A *keyspace* is an independent store with one Raft group per *shard*. A client sends these
//! requests, and names shards, only to a server that announces [`FEATURE_KEYSPACES`].
//!
//! Source: docs/format/wire.md.

use zerocopy::little_endian::{I64, U16, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::client::ClientRequest;
use super::error::Malformed;
use super::hello::FEATURE_KEYSPACES;
use super::opcode::Opcode;
use super::reader::{Reader, check_flags, check_reserved, flag, push_text};
use super::response::WireResponseHeader;
use crate::keyspace::{KeyspaceInfo, KeyspaceKind, KeyspaceOptions, Retention, SHARDS_MAX};

/// A request whose response is the [`KeyspaceReply`] of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyspaceRequest<'a> {
    /// Binds the connection to a keyspace, and moves it to the core of the request's shard. It
    /// closes a connection that has a request in flight or a watch.
    Select {
        /// `NAME`, `NAME/3` for one shard alone, or empty for the keyspace that the port or the TLS
        /// server name stands for.
        name: &'a str,
        /// The [`ShardMap::id`] that the keyspace must have, or 0 for any. It keeps a client that
        /// reconnects away from a newer keyspace of the same name.
        id: u64,
    },
    /// Asks which member leads the request's shard. It needs no login.
    Leader,
    /// Creates a keyspace.
    Create {
        /// Its name.
        name: &'a str,
        /// Its settings.
        options: KeyspaceOptions,
    },
    /// Lists the keyspaces.
    List,
    /// Deletes a keyspace and its data.
    Drop {
        /// Its name.
        name: &'a str,
    },
    /// Loads part of a backup into the request's shard of a keyspace that is being restored.
    Import {
        /// Bytes that this protocol does not interpret.
        batch: &'a [u8],
    },
}

/// The shards that a connection can address, and where one member runs them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardMap {
    /// As [`KeyspaceInfo::id`]. It is the same on all members, and is never reused.
    pub id: u64,
    /// For each shard, the number of the core that runs it on this member. Never empty.
    pub cores: Vec<u16>,
}

/// The body of the response to a [`KeyspaceRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyspaceReply {
    /// The connection is bound to the keyspace.
    Select(ShardMap),
    /// The ID of the leader in the header's term, or 0 if the member knows of none.
    Leader(u64),
    /// The keyspace was created.
    Create(KeyspaceInfo),
    /// The keyspaces.
    List(Vec<KeyspaceInfo>),
    /// The keyspace was dropped.
    Drop,
    /// The batch was applied.
    Import,
}

impl ShardMap {
    /// The number of shards.
    pub fn shards(&self) -> u16 {
        self.cores.len() as u16
    }

    fn decode(reader: &mut Reader<'_>) -> Result<ShardMap, Malformed> {
        let id = reader.fixed::<U64>()?.get();
        let shards = reader.fixed::<U16>()?.get();
        if !(1..=SHARDS_MAX).contains(&shards) {
            return Err(Malformed::Field("number of shards"));
        }
        let cores = (0..shards).map(|_| reader.fixed::<U16>().map(|core| core.get()));
        Ok(ShardMap { id, cores: cores.collect::<Result<_, _>>()? })
    }
}

impl<'a> KeyspaceRequest<'a> {
    /// Decodes a client's frame. Returns `None` if the opcode is not that of a keyspace request.
    pub(super) fn decode(
        opcode: Opcode,
        body: &'a [u8],
    ) -> Option<Result<KeyspaceRequest<'a>, Malformed>> {
        let mut reader = Reader::new(body);
        let request = match opcode {
            Opcode::KeyspaceSelect => reader
                .fixed::<U64>()
                .and_then(|id| Ok(KeyspaceRequest::Select { id: id.get(), name: reader.text()? })),
            Opcode::KeyspaceLeader => Ok(KeyspaceRequest::Leader),
            Opcode::KeyspaceCreate => decode_options(&mut reader)
                .and_then(|options| Ok(KeyspaceRequest::Create { options, name: reader.text()? })),
            Opcode::KeyspaceList => Ok(KeyspaceRequest::List),
            Opcode::KeyspaceDrop => reader.text().map(|name| KeyspaceRequest::Drop { name }),
            Opcode::KeyspaceImport => return Some(Ok(KeyspaceRequest::Import { batch: body })),
            _ => return None,
        };
        Some(request.and_then(|request| reader.finish().map(|()| request)))
    }
}

impl ClientRequest for KeyspaceRequest<'_> {
    fn opcode(&self) -> Opcode {
        match self {
            KeyspaceRequest::Select { .. } => Opcode::KeyspaceSelect,
            KeyspaceRequest::Leader => Opcode::KeyspaceLeader,
            KeyspaceRequest::Create { .. } => Opcode::KeyspaceCreate,
            KeyspaceRequest::List => Opcode::KeyspaceList,
            KeyspaceRequest::Drop { .. } => Opcode::KeyspaceDrop,
            KeyspaceRequest::Import { .. } => Opcode::KeyspaceImport,
        }
    }

    fn is_write(&self) -> bool {
        use KeyspaceRequest::{Create, Drop, Import};
        matches!(self, Create { .. } | Drop { .. } | Import { .. })
    }

    fn encode(&self, output: &mut Vec<u8>) {
        match self {
            KeyspaceRequest::Select { name, id } => {
                output.extend_from_slice(&id.to_le_bytes());
                push_text(output, name);
            }
            KeyspaceRequest::Leader | KeyspaceRequest::List => {}
            KeyspaceRequest::Create { name, options } => {
                encode_options(options, output);
                push_text(output, name);
            }
            KeyspaceRequest::Drop { name } => push_text(output, name),
            KeyspaceRequest::Import { batch } => output.extend_from_slice(batch),
        }
    }

    fn features(&self) -> u64 {
        FEATURE_KEYSPACES
    }
}

impl KeyspaceReply {
    pub(super) fn opcode(&self) -> Opcode {
        match self {
            KeyspaceReply::Select(_) => Opcode::KeyspaceSelectReply,
            KeyspaceReply::Leader(_) => Opcode::KeyspaceLeaderReply,
            KeyspaceReply::Create(_) => Opcode::KeyspaceCreateReply,
            KeyspaceReply::List(_) => Opcode::KeyspaceListReply,
            KeyspaceReply::Drop => Opcode::KeyspaceDropReply,
            KeyspaceReply::Import => Opcode::KeyspaceImportReply,
        }
    }

    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        match self {
            KeyspaceReply::Select(map) => {
                output.extend_from_slice(&map.id.to_le_bytes());
                output.extend_from_slice(&map.shards().to_le_bytes());
                output.extend(map.cores.iter().flat_map(|core| core.to_le_bytes()));
            }
            KeyspaceReply::Leader(id) => output.extend_from_slice(&id.to_le_bytes()),
            KeyspaceReply::Create(keyspace) => encode_info(keyspace, output),
            KeyspaceReply::List(all) => all.iter().for_each(|it| encode_info(it, output)),
            KeyspaceReply::Drop | KeyspaceReply::Import => {}
        }
    }

    /// Decodes the complete body of a response.
    ///
    /// # Errors
    /// [`Malformed`] if `opcode` is not that of such a response, or the body is not valid for it.
    pub fn decode(
        opcode: Opcode,
        body: &[u8],
    ) -> Result<(WireResponseHeader, KeyspaceReply), Malformed> {
        let mut reader = Reader::new(body);
        let header = WireResponseHeader::decode(&mut reader)?;
        let reply = match opcode {
            Opcode::KeyspaceSelectReply => KeyspaceReply::Select(ShardMap::decode(&mut reader)?),
            Opcode::KeyspaceLeaderReply => KeyspaceReply::Leader(reader.fixed::<U64>()?.get()),
            Opcode::KeyspaceCreateReply => KeyspaceReply::Create(decode_info(&mut reader)?),
            Opcode::KeyspaceListReply => KeyspaceReply::List(decode_list(&mut reader)?),
            Opcode::KeyspaceDropReply => KeyspaceReply::Drop,
            Opcode::KeyspaceImportReply => KeyspaceReply::Import,
            _ => return Err(Malformed::Opcode),
        };
        reader.finish()?;
        Ok((header, reply))
    }
}

fn decode_list(reader: &mut Reader<'_>) -> Result<Vec<KeyspaceInfo>, Malformed> {
    let mut keyspaces = Vec::new();
    while !reader.is_empty() {
        keyspaces.push(decode_info(reader)?);
    }
    Ok(keyspaces)
}

fn encode_info(keyspace: &KeyspaceInfo, output: &mut Vec<u8>) {
    output.extend_from_slice(&keyspace.id.to_le_bytes());
    output.push(match keyspace.kind {
        KeyspaceKind::Default => 0,
        KeyspaceKind::Fixed => 1,
        KeyspaceKind::Hosted => 2,
    });
    encode_options(&keyspace.options, output);
    push_text(output, &keyspace.name);
}

fn decode_info(reader: &mut Reader<'_>) -> Result<KeyspaceInfo, Malformed> {
    let id = reader.fixed::<U64>()?.get();
    let kind = match reader.fixed::<u8>()? {
        0 => KeyspaceKind::Default,
        1 => KeyspaceKind::Fixed,
        2 => KeyspaceKind::Hosted,
        _ => return Err(Malformed::Field("kind of keyspace")),
    };
    let options = decode_options(reader)?;
    Ok(KeyspaceInfo { name: reader.text()?.to_owned(), id, kind, options })
}

#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct OptionsFields {
    quota_bytes: I64,
    retained: U64,
    shards: U16,
    retention: u8,
    flags: u8,
    reserved: [u8; 4],
}

const _: () = assert!(size_of::<OptionsFields>() == 24);

const OPTIONS_IS_RESTORED: u8 = 1;

fn encode_options(options: &KeyspaceOptions, output: &mut Vec<u8>) {
    let (retention, retained) = match options.retention {
        Retention::Inherited => (0, 0),
        Retention::Unlimited => (1, 0),
        Retention::Seconds(seconds) => (2, seconds),
        Retention::Revisions(revisions) => (3, revisions),
    };
    let fields = OptionsFields {
        quota_bytes: I64::new(options.quota_bytes),
        retained: U64::new(retained),
        shards: U16::new(options.shards),
        retention,
        flags: flag(options.is_restored, OPTIONS_IS_RESTORED),
        reserved: [0; 4],
    };
    output.extend_from_slice(fields.as_bytes());
}

/// The number of shards is not checked here, so that a wrong one fails only its request.
fn decode_options(reader: &mut Reader<'_>) -> Result<KeyspaceOptions, Malformed> {
    let fields: &OptionsFields = reader.fixed()?;
    check_reserved(&fields.reserved)?;
    let retention = match (fields.retention, fields.retained.get()) {
        (0, 0) => Retention::Inherited,
        (1, 0) => Retention::Unlimited,
        (2, seconds) => Retention::Seconds(seconds),
        (3, revisions) => Retention::Revisions(revisions),
        _ => return Err(Malformed::Field("retention")),
    };
    Ok(KeyspaceOptions {
        shards: fields.shards.get(),
        quota_bytes: fields.quota_bytes.get(),
        retention,
        is_restored: check_flags(fields.flags, OPTIONS_IS_RESTORED)? != 0,
    })
}
