//! Encodes the log entries that extend authentication to all keyspaces, and the record of what a group has
//! inherited.
//!
//! Invariant: each entry has one encoding, and other bytes are rejected with [`Malformed`].
//!
//! Source: `docs/format/command.md` and `docs/format/versions.md`.

use api::protection::{Inheritance, Protection, Rule};
use bytes::BufMut;

use super::Malformed;
use super::encode::put_bytes;
use super::policy::take_short;
use super::reader::Reader;

const BEGIN: u8 = 1;
const INHERIT: u8 = 2;

pub(super) fn put(protection: &Protection, out: &mut Vec<u8>) {
    match protection {
        Protection::Begin { open } => {
            out.put_u8(BEGIN);
            out.put_u32_le(open.len() as u32);
            for (name, created_index) in open {
                put_bytes(name.as_bytes(), out);
                out.put_u64_le(*created_index);
            }
        }
        Protection::Inherit { inheritance, copied_since } => {
            out.put_u8(INHERIT);
            out.extend(encode_inheritance(inheritance));
            out.put_u64_le(*copied_since);
        }
    }
}

#[cold]
#[inline(never)]
pub(super) fn take(reader: &mut Reader<'_>) -> Result<Box<Protection>, Malformed> {
    Ok(Box::new(match reader.u8()? {
        BEGIN => Protection::Begin {
            open: (0..reader.count(size_of::<u32>() + size_of::<u64>())?)
                .map(|_| Ok((take_short(reader, "name")?, reader.u64()?)))
                .collect::<Result<_, _>>()?,
        },
        INHERIT => Protection::Inherit {
            inheritance: take_inheritance(reader)?,
            copied_since: reader.u64()?,
        },
        _ => return Err(Malformed::Field("protection")),
    }))
}

pub(crate) fn encode_inheritance(inheritance: &Inheritance) -> Vec<u8> {
    let Inheritance { as_of: (term, index), rule, root_revision } = *inheritance;
    let mut out = vec![rule as u8];
    [term, index, root_revision].into_iter().for_each(|number| out.put_u64_le(number));
    out
}

pub(crate) fn decode_inheritance(value: &[u8]) -> Result<Inheritance, Malformed> {
    take_inheritance(&mut Reader { rest: value })
}

fn take_inheritance(reader: &mut Reader<'_>) -> Result<Inheritance, Malformed> {
    let rules = [Rule::Optional, Rule::Required, Rule::Open];
    let rule = *rules.get(usize::from(reader.u8()?)).ok_or(Malformed::Field("rule"))?;
    Ok(Inheritance { rule, as_of: (reader.u64()?, reader.u64()?), root_revision: reader.u64()? })
}
