//! The `fields` output format of `corestone ctl`: one `"Name" : value` line per field, zero values
//! included.

use std::fmt::Display;
use std::io::{self, Write};

use corestone_client::{
    ClusterMember, EventType, Granted, KeyValue, LeaseTimeToLive, ResponseHeader, ResponseOp,
    TxnResponse,
};

use super::printable::{EndpointHealth, EndpointStatus, Printable, Style};
use super::program::Program;
use super::quoted::quote;

pub(super) fn show(
    out: &mut Vec<u8>,
    header: &ResponseHeader,
    printable: &Printable<'_>,
    style: Style,
) -> io::Result<()> {
    let mut fields = Fields { out, style };
    match printable {
        Printable::Watch(message) => {
            fields.header(&ResponseHeader { revision: message.revision, ..*header })?;
        }
        // A status has one header per endpoint, and a health check has none.
        Printable::Statuses(_) | Printable::Hashes(_) | Printable::Healths(_) => {}
        Printable::Members(_) | Printable::Upgraded(_) => fields.header_of_cluster(header)?,
        _ => fields.header(header)?,
    }
    match printable {
        Printable::Put(put) => put.prev_kv.iter().try_for_each(|kv| fields.kv("Prev", kv)),
        Printable::Get(range) => {
            range.kvs.iter().try_for_each(|kv| fields.kv("", kv))?;
            fields.field("More", range.more)?;
            fields.field("Count", range.count)
        }
        Printable::Del(delete) => {
            fields.field("Deleted", delete.deleted)?;
            delete.prev_kvs.iter().try_for_each(|kv| fields.kv("Prev", kv))
        }
        Printable::Txn(txn) => fields.txn(txn),
        Printable::Watch(message) => message.events.iter().try_for_each(|event| {
            let event_type = match event.event_type {
                EventType::Put => "PUT",
                EventType::Delete => "DELETE",
            };
            fields.field("Type", event_type)?;
            if let Some(prev_kv) = event.prev_kv {
                fields.kv("Prev", prev_kv)?;
            }
            fields.kv("", event.kv)
        }),
        Printable::LeaseGrant(lease) | Printable::LeaseKeepAlive(lease) => fields.lease(*lease),
        Printable::LeaseRevoke { .. } => Ok(()),
        Printable::LeaseTimeToLive { lease, .. } => fields.time_to_live(lease),
        Printable::Leases(ids) => ids.iter().try_for_each(|id| fields.lease_id("ID", *id)),
        Printable::Statuses(statuses) => statuses.iter().try_for_each(|one| {
            fields.header(&one.header)?;
            fields.status(one)?;
            one.shard.iter().try_for_each(|shard| fields.field("Shard", shard))?;
            one.versions.iter().try_for_each(|versions| fields.versions(versions))?;
            writeln!(fields.out)
        }),
        Printable::Hashes(hashes) => hashes.iter().try_for_each(|one| {
            fields.header(&one.header)?;
            fields.field("Endpoint", quote(one.endpoint.as_bytes()))?;
            fields.field("Hash", one.hash)?;
            fields.field("HashRevision", one.hash_revision)?;
            one.shard.iter().try_for_each(|shard| fields.field("Shard", shard))?;
            writeln!(fields.out)
        }),
        Printable::Upgraded(versions) => fields.versions(versions),
        Printable::Healths(healths) => healths.iter().try_for_each(|health| fields.health(health)),
        Printable::Members(members) => members.iter().try_for_each(|member| fields.member(member)),
        Printable::MemberAdd { .. } | Printable::MemberChange { .. } => {
            unreachable!("check_format refuses this format for the command")
        }
    }
}

/// Prints a header alone. Its revision is left out if it has none.
pub(super) fn show_header(
    out: &mut Vec<u8>,
    header: &ResponseHeader,
    style: Style,
) -> io::Result<()> {
    let mut fields = Fields { out, style };
    if header.revision == 0 { fields.header_of_cluster(header) } else { fields.header(header) }
}

struct Fields<'a> {
    out: &'a mut Vec<u8>,
    style: Style,
}

impl Fields<'_> {
    fn field(&mut self, name: &str, value: impl Display) -> io::Result<()> {
        writeln!(self.out, "\"{name}\" : {value}")
    }

    fn id(&mut self, name: &str, id: u64) -> io::Result<()> {
        if self.style.hex { self.field(name, format_args!("{id:x}")) } else { self.field(name, id) }
    }

    fn lease_id(&mut self, name: &str, id: i64) -> io::Result<()> {
        if self.style.hex {
            self.field(name, format_args!("{id:016x}"))
        } else {
            self.field(name, id)
        }
    }

    fn header(&mut self, header: &ResponseHeader) -> io::Result<()> {
        self.id("ClusterID", header.cluster_id)?;
        self.id("MemberID", header.member_id)?;
        self.field("Revision", header.revision)?;
        self.field("RaftTerm", header.raft_term)
    }

    /// Prints the header of a membership or upgrade response, which has no revision.
    fn header_of_cluster(&mut self, header: &ResponseHeader) -> io::Result<()> {
        self.id("ClusterID", header.cluster_id)?;
        self.id("MemberID", header.member_id)?;
        self.field("RaftTerm", header.raft_term)
    }

    fn member(&mut self, member: &ClusterMember) -> io::Result<()> {
        self.id("ID", member.id)?;
        self.field("Name", quote(member.name.as_bytes()))?;
        let urls = |name| move |url: &String| (name, quote(url.as_bytes()));
        let peer_urls = member.peer_urls.iter().map(urls("PeerURL"));
        for (name, url) in peer_urls.chain(member.client_urls.iter().map(urls("ClientURL"))) {
            self.field(name, url)?;
        }
        self.field("IsLearner", member.is_learner)?;
        writeln!(self.out)
    }

    fn health(&mut self, health: &EndpointHealth) -> io::Result<()> {
        self.field("Endpoint", quote(health.endpoint.as_bytes()))?;
        self.field("Health", health.is_healthy())?;
        self.field("Took", format_args!("{:?}", health.took))?;
        self.field("Error", &health.error)?;
        writeln!(self.out)
    }

    fn kv(&mut self, prefix: &str, kv: KeyValue<'_>) -> io::Result<()> {
        self.field(&format!("{prefix}Key"), quote(kv.key))?;
        self.field(&format!("{prefix}CreateRevision"), kv.create_revision)?;
        self.field(&format!("{prefix}ModRevision"), kv.mod_revision)?;
        self.field(&format!("{prefix}Version"), kv.version)?;
        self.field(&format!("{prefix}Value"), quote(kv.value))?;
        self.lease_id(&format!("{prefix}Lease"), kv.lease)
    }

    /// Prints a transaction. Each nested response gets its own header, with only a revision.
    fn txn(&mut self, txn: &TxnResponse) -> io::Result<()> {
        self.field("Succeeded", txn.succeeded)?;
        for op in &txn.responses {
            let (printable, revision) = match op {
                ResponseOp::Range(range) => (Printable::Get(range), range.revision),
                ResponseOp::Put(put) => (Printable::Put(put), put.revision),
                ResponseOp::DeleteRange(delete) => (Printable::Del(delete), delete.revision),
                ResponseOp::Txn(txn) => (Printable::Txn(txn), 0),
            };
            let header = ResponseHeader { revision, ..ResponseHeader::default() };
            show(self.out, &header, &printable, self.style)?;
        }
        Ok(())
    }

    fn lease(&mut self, lease: Granted) -> io::Result<()> {
        self.lease_id("ID", lease.id)?;
        self.field("TTL", lease.ttl_s)
    }

    fn time_to_live(&mut self, lease: &LeaseTimeToLive) -> io::Result<()> {
        self.lease_id("ID", lease.id)?;
        self.field("TTL", lease.ttl_s)?;
        self.field("GrantedTTL", lease.granted_ttl_s)?;
        lease.keys.iter().try_for_each(|key| self.field("Key", quote(key)))
    }

    fn status(&mut self, one: &EndpointStatus) -> io::Result<()> {
        let EndpointStatus { header, endpoint, status, .. } = one;
        let downgrade = one.downgrade.clone().unwrap_or_default();
        self.field("Version", quote(status.version.as_bytes()))?;
        self.field("StorageVersion", quote(status.storage_version.as_bytes()))?;
        self.field("DBSize", status.db_size_bytes)?;
        self.field("DBSizeInUse", status.db_size_in_use_bytes)?;
        self.field("DBSizeQuota", status.db_size_quota_bytes)?;
        match self.style.program {
            Program::Ctl => self.id("Leader", status.leader)?,
            Program::Etcdctl => self.field("Leader", status.leader)?,
        }
        self.field("IsLearner", status.is_learner)?;
        self.field("RaftIndex", status.raft_index)?;
        self.field("RaftTerm", header.raft_term)?;
        self.field("RaftAppliedIndex", status.raft_applied_index)?;
        self.field("Errors", format_args!("[{}]", status.errors.join(" ")))?;
        self.field("Endpoint", quote(endpoint.as_bytes()))?;
        self.field("DowngradeTargetVersion", quote(downgrade.target_version.as_bytes()))?;
        self.field("DowngradeEnabled", downgrade.enabled)
    }

    fn versions(&mut self, versions: &corestone_client::Versions) -> io::Result<()> {
        self.field("Release", quote(versions.release.as_bytes()))?;
        self.field("ClusterVersion", versions.cluster_version)?;
        self.field("ClusterVersionMax", versions.cluster_version_max)
    }
}
