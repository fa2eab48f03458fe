//! Encodes a keyspace's policy as a record of the system tree, and the log entries that change a policy
//! or a keyspace's root.
//!
//! Invariant: each entry has one encoding, and other bytes are rejected with [`Malformed`].
//!
//! Source: `docs/format/command.md` and `docs/format/versions.md`.

use api::policy::{
    Configuration, Limits, PerLimit, Policy, PolicyChange, RecordChange, Root, USER_SIZE_BYTES_MAX,
};
use bytes::BufMut;

use super::encode::put_bytes;
use super::import::require;
use super::reader::Reader;
use super::{Malformed, keyspace};

pub(super) fn put_configuration(configuration: &Configuration, out: &mut Vec<u8>) {
    let Configuration { name, record, policy } = configuration;
    put_bytes(name.as_bytes(), out);
    match record {
        RecordChange::Unlisted => out.push(0),
        RecordChange::Update(change) => {
            out.push(1);
            keyspace::put_change(change, out);
        }
        RecordChange::Create(options, root) => {
            out.push(2 + u8::from(root.is_some()));
            keyspace::put_options(options, out);
            root.iter().for_each(|root| put_root(root, out));
        }
    }
    put_bytes(policy.user.as_bytes(), out);
    put_limits(policy.limits, out);
    let switches = [policy.is_read_only, policy.only_warns, policy.requires_auth];
    out.extend(switches.map(|switch| switch.map_or(0, |is_on| 1 + u8::from(is_on))));
    if let Some(is_open) = policy.is_open {
        put_flags(&[is_open, policy.txn_ops_max.is_some()], out);
    }
    policy.txn_ops_max.into_iter().for_each(|max| out.put_u32_le(max));
}

#[cold]
#[inline(never)]
pub(super) fn take_configuration(reader: &mut Reader<'_>) -> Result<Box<Configuration>, Malformed> {
    let name = take_short(reader, "name")?;
    let record = match reader.u8()? {
        0 => RecordChange::Unlisted,
        1 => RecordChange::Update(keyspace::take_change(reader)?),
        2 => RecordChange::Create(keyspace::take_options(reader)?, None),
        3 => RecordChange::Create(keyspace::take_options(reader)?, Some(take_root(reader)?)),
        _ => return Err(Malformed::Field("record change")),
    };
    let (user, limits) = (take_short(reader, "user")?, take_limits(reader)?);
    let switches: [u8; 3] = reader.array()?;
    require(switches.iter().all(|switch| *switch <= 2), "policy switch")?;
    let [is_read_only, only_warns, requires_auth] = switches.map(|it| (it != 0).then_some(it == 2));
    let policy = PolicyChange {
        user,
        limits,
        is_read_only,
        only_warns,
        requires_auth,
        ..Default::default()
    };
    Ok(Box::new(Configuration { name, record, policy }))
}

#[cold]
#[inline(never)]
pub(super) fn take_configuration_with_mark(
    reader: &mut Reader<'_>,
) -> Result<Box<Configuration>, Malformed> {
    let mut configuration = take_configuration(reader)?;
    let [is_open, has_txn_ops] = reader.flags("mark")?;
    configuration.policy.is_open = Some(is_open);
    configuration.policy.txn_ops_max = has_txn_ops.then(|| reader.u32()).transpose()?;
    Ok(configuration)
}

pub(super) fn put_root(root: &Root, out: &mut Vec<u8>) {
    put_bytes(root.password_hash.as_bytes(), out);
    put_bytes(root.common_name.as_bytes(), out);
}

#[cold]
#[inline(never)]
pub(super) fn take_root(reader: &mut Reader<'_>) -> Result<Root, Malformed> {
    let password_hash = take_short(reader, "password hash")?;
    Ok(Root { password_hash, common_name: take_short(reader, "common name")? })
}

pub(super) fn take_short(
    reader: &mut Reader<'_>,
    field: &'static str,
) -> Result<String, Malformed> {
    let text = reader.text(field)?;
    require(text.len() <= USER_SIZE_BYTES_MAX, field).map(|()| text.to_owned())
}

fn put_flags(flags: &[bool], out: &mut Vec<u8>) {
    out.push(flags.iter().rfold(0, |bits, flag| bits << 1 | u8::from(*flag)));
}

fn put_limits(limits: PerLimit<Option<i64>>, out: &mut Vec<u8>) {
    put_flags(&limits.map(|max| max.is_some()), out);
    limits.into_iter().flatten().for_each(|max| out.put_i64_le(max));
}

fn take_limits(reader: &mut Reader<'_>) -> Result<PerLimit<Option<i64>>, Malformed> {
    let (flags, mut limits): (PerLimit<bool>, PerLimit<_>) =
        (reader.flags("limits")?, Default::default());
    for (max, is_given) in limits.iter_mut().zip(flags) {
        *max = is_given.then(|| reader.i64()).transpose()?;
    }
    Ok(limits)
}

pub(crate) fn encode_policy(policy: &Policy) -> Vec<u8> {
    let given = |limits: &Limits| limits.map(|max| (max != 0).then_some(max));
    let (mut out, has_root) = (Vec::new(), policy.first_root.is_some());
    let Policy { is_read_only, only_warns, requires_auth, is_open, txn_ops_max, .. } = *policy;
    let flags = [is_read_only, only_warns, requires_auth, has_root, txn_ops_max != 0, is_open];
    put_flags(&flags, &mut out);
    if txn_ops_max != 0 {
        out.put_u32_le(txn_ops_max);
    }
    policy.first_root.iter().for_each(|root| put_root(root, &mut out));
    put_limits(given(&policy.limits), &mut out);
    for (user, limits) in &policy.users {
        put_bytes(user.as_bytes(), &mut out);
        put_limits(given(limits), &mut out);
    }
    out
}

pub(crate) fn decode_policy(value: &[u8]) -> Result<Policy, Malformed> {
    let reader = &mut Reader { rest: value };
    let [is_read_only, only_warns, requires_auth, has_root, has_txn_ops, is_open] =
        reader.flags("policy flags")?;
    let txn_ops_max = if has_txn_ops { reader.u32()? } else { 0 };
    let first_root = has_root.then(|| take_root(reader)).transpose()?;
    let limits = take_limits(reader)?.map(Option::unwrap_or_default);
    let mut users = std::collections::BTreeMap::new();
    while !reader.rest.is_empty() {
        users.insert(
            take_short(reader, "user")?,
            take_limits(reader)?.map(Option::unwrap_or_default),
        );
    }
    Ok(Policy {
        limits,
        users,
        is_read_only,
        only_warns,
        requires_auth,
        is_open,
        first_root,
        txn_ops_max,
    })
}
