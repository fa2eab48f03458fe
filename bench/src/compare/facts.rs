//! Describes the machine and the clusters in the types of report.json. Those types are separate
//! from the ones that gather the facts, so that the file's format changes only on purpose.

use super::contender::Contender;
use crate::cluster::{Kind, Verdict};
use crate::error::BenchError;
use crate::floor::{DiskFloor, Floors};
use crate::host::{self, Storage};
use crate::results::{
    ClusterRecord, Detail, Floor, Flush, FlushVerdict, Host, Results, ServerKind, Spread,
};

pub(super) fn kind(kind: Kind) -> ServerKind {
    match kind {
        Kind::Corestone => ServerKind::Corestone,
        Kind::Etcd => ServerKind::Etcd,
    }
}

pub(crate) fn host() -> Host {
    let host = host::Host::describe();
    Host {
        cpu_model: host.cpu_model.unwrap_or_else(|| host.architecture.clone()),
        cpus: host.cpus,
        memory_bytes: host.memory_bytes.unwrap_or_default(),
        kernel: host.kernel,
        file_system: None,
        details: details([
            ("Architecture", Some(host.architecture)),
            ("Virtualization", host.virtualization),
            ("CPU governor", host.governor),
        ])
        .collect(),
    }
}

pub(super) fn record_storage(results: &mut Results, storage: &Storage, floors: &Floors) {
    let yes_or_no = |fact: bool| if fact { "yes" } else { "no" }.to_owned();
    results.settings.data_directory = Some(storage.directory.clone());
    results.host.file_system.clone_from(&storage.file_system);
    results.host.details.extend(details([
        ("Mount options", storage.mount_options.clone()),
        ("Disk", storage.device.clone()),
        ("Disk model", storage.model.clone()),
        ("Rotational", storage.rotational.map(yes_or_no)),
        ("Write cache", storage.write_cache.clone()),
        ("FUA", storage.fua.map(yes_or_no)),
        ("Direct I/O", Some(yes_or_no(floors.disk.direct))),
    ]));
    results.floor = Some(Floor {
        durable_write_us: floors.disk.median_us,
        round_trip_us: floors.loopback_us,
        durable_echo_us: floors.writing_echo_us,
    });
}

fn details<const N: usize>(facts: [(&str, Option<String>); N]) -> impl Iterator<Item = Detail> {
    let detail = |(label, value): (&str, Option<String>)| {
        Some(Detail { label: label.to_owned(), value: value? })
    };
    facts.into_iter().filter_map(detail)
}

/// Describes an idle cluster, and checks with `puts` puts that it flushes.
pub(super) fn cluster(
    contender: &Contender<'_>,
    puts: u32,
    disk_floor: Option<&DiskFloor>,
) -> Result<ClusterRecord, BenchError> {
    let cluster = &contender.cluster;
    let idle_memory_bytes = cluster.usage().resident_bytes;
    let round_trips = if cluster.is_local() { Vec::new() } else { cluster.network_floor_us()? };
    let round_trip = Spread::of(round_trips);
    let evidence = cluster.flush_evidence(puts, disk_floor)?;
    Ok(ClusterRecord {
        setup: contender.setup,
        endpoints: cluster.description().endpoints.clone(),
        flags: cluster.description().flags.clone(),
        idle_memory_bytes,
        round_trip_us: round_trip.map(|spread| spread.median),
        flush: Some(Flush {
            verdict: match evidence.verdict {
                Verdict::Confirmed => FlushVerdict::Confirmed,
                Verdict::Contradicted => FlushVerdict::Refuted,
                Verdict::Unknown => FlushVerdict::Unknown,
            },
            explanation: evidence.explanation,
            puts: u64::from(evidence.puts),
            server_syncs: evidence.wal_syncs,
            device_flushes: evidence.device_flushes,
            fastest_put_us: Some(evidence.fastest_put_us),
        }),
    })
}
