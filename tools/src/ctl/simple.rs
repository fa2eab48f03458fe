//! The default output format of `corestone ctl`. Its text matches etcdctl's, because scripts parse
//! it.

use std::io::{self, Write};

use corestone_client::{EventType, KeyValue, LeaseTimeToLive, ResponseHeader, TxnResponse};

use super::printable::{MemberChange, Printable, Style};
use super::table::{hash_row, member_row, status_row};

pub(super) fn show(
    out: &mut Vec<u8>,
    header: &ResponseHeader,
    printable: &Printable<'_>,
    style: Style,
) -> io::Result<()> {
    match printable {
        Printable::Put(put) => {
            writeln!(out, "OK")?;
            put.prev_kv.iter().try_for_each(|kv| show_kv(out, kv, style))
        }
        Printable::Get(range) => range.kvs.iter().try_for_each(|kv| show_kv(out, kv, style)),
        Printable::Del(delete) => {
            writeln!(out, "{}", delete.deleted)?;
            delete.prev_kvs.iter().try_for_each(|kv| show_kv(out, kv, style))
        }
        Printable::Txn(txn) => show_txn(out, header, txn, style),
        Printable::Watch(message) if message.is_progress() => {
            writeln!(out, "progress notify: {}", message.revision)
        }
        Printable::Watch(message) => message.events.iter().try_for_each(|event| {
            let name = match event.event_type {
                EventType::Put => "PUT",
                EventType::Delete => "DELETE",
            };
            writeln!(out, "{name}")?;
            if let Some(prev_kv) = event.prev_kv {
                show_kv(out, prev_kv, style)?;
            }
            show_kv(out, event.kv, style)
        }),
        Printable::LeaseGrant(lease) => {
            writeln!(out, "lease {:016x} granted with TTL({}s)", lease.id, lease.ttl_s)
        }
        Printable::LeaseRevoke { id } => writeln!(out, "lease {id:016x} revoked"),
        Printable::LeaseKeepAlive(lease) => {
            writeln!(out, "lease {:016x} keepalived with TTL({})", lease.id, lease.ttl_s)
        }
        Printable::LeaseTimeToLive { lease, keys } => show_time_to_live(out, lease, *keys),
        Printable::Leases(ids) => {
            writeln!(out, "found {} leases", ids.len())?;
            ids.iter().try_for_each(|id| writeln!(out, "{id:016x}"))
        }
        Printable::Statuses(statuses) => {
            statuses.iter().try_for_each(|one| writeln!(out, "{}", status_row(one).join(", ")))
        }
        Printable::Hashes(hashes) => {
            hashes.iter().try_for_each(|one| writeln!(out, "{}", hash_row(one).join(", ")))
        }
        Printable::Upgraded(versions) => {
            let (cluster_id, version) = (header.cluster_id, versions.cluster_version);
            writeln!(out, "Cluster {cluster_id:x} is at cluster version {version}")
        }
        Printable::Healths(healths) => healths.iter().try_for_each(|health| {
            let (endpoint, took) = (&health.endpoint, health.took);
            match health.is_healthy() {
                true => writeln!(
                    out,
                    "{endpoint} is healthy: successfully committed proposal: took = {took:?}"
                ),
                // Unhealthy endpoints are reported on standard error.
                false => Ok(()),
            }
        }),
        Printable::Members(members) => {
            members.iter().try_for_each(|member| writeln!(out, "{}", member_row(member).join(", ")))
        }
        Printable::MemberAdd { added, is_learner } => {
            let added_as = if *is_learner { "added as learner" } else { "added" };
            writeln!(out, "Member {:16x} {added_as} to cluster {:16x}", added.id, header.cluster_id)
        }
        Printable::MemberChange { id, change, .. } => {
            let done = match change {
                MemberChange::Removed => "removed from",
                MemberChange::Updated => "updated in",
                MemberChange::Promoted => "promoted in",
            };
            writeln!(out, "Member {id:16x} {done} cluster {:16x}", header.cluster_id)
        }
    }
}

fn show_txn(
    out: &mut Vec<u8>,
    header: &ResponseHeader,
    txn: &TxnResponse,
    style: Style,
) -> io::Result<()> {
    writeln!(out, "{}", outcome_of(txn))?;
    for op in &txn.responses {
        writeln!(out)?;
        show(out, header, &Printable::of_op(op), style)?;
    }
    Ok(())
}

pub(super) fn outcome_of(txn: &TxnResponse) -> &'static str {
    if txn.succeeded { "SUCCESS" } else { "FAILURE" }
}

fn show_kv(out: &mut Vec<u8>, kv: KeyValue<'_>, style: Style) -> io::Result<()> {
    let mut show_bytes = |bytes: &[u8]| {
        if style.hex {
            bytes.iter().try_for_each(|byte| write!(out, "\\x{byte:02x}"))?;
        } else {
            out.write_all(bytes)?;
        }
        writeln!(out)
    };
    if !style.values_only {
        show_bytes(kv.key)?;
    }
    show_bytes(kv.value)
}

fn show_time_to_live(out: &mut Vec<u8>, lease: &LeaseTimeToLive, keys: bool) -> io::Result<()> {
    if lease.granted_ttl_s == 0 && lease.ttl_s == -1 {
        return writeln!(out, "lease {:016x} already expired", lease.id);
    }
    let LeaseTimeToLive { id, ttl_s, granted_ttl_s, .. } = lease;
    write!(out, "lease {id:016x} granted with TTL({granted_ttl_s}s), remaining({ttl_s}s)")?;
    if keys {
        write!(out, ", attached keys([")?;
        for (slot, key) in lease.keys.iter().enumerate() {
            out.write_all(if slot == 0 { b"" } else { b" " })?;
            out.write_all(key)?;
        }
        write!(out, "])")?;
    }
    writeln!(out)
}
