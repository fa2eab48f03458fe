//! Translates a member's settings and stored identity into the configuration of the `shard` crate's
//! state machine, and holds the storage parameters that no flag sets.

use engine::wal::writer::SegmentSizes;
use shard::config::{ClientOptions, Config, MemberOrigin, RaftOptions, StorageOptions};
use shard::input::CoreId;
use shard::keyspace::Keyspace;
use shard::limits::LOG_TAIL_ENTRIES;

use crate::base::ETCD_VERSION;
use crate::base::error::{StartError, system};
use crate::config::Settings;
use crate::driver::clock::{Clock, unix_us};
use crate::files::data_directory::{DataDirectory, random_u64};

/// Builds the shard configuration of core 0.
pub(crate) fn shard_config(
    settings: &Settings,
    directory: &DataDirectory,
    origin: MemberOrigin,
    cores: u16,
) -> Result<Config, StartError> {
    let identity = &directory.identity;
    let random = random_u64().map_err(system("call getrandom"))?;
    let response_memory_bytes = settings.memory.response_bytes() as usize;
    let (memory_budget_bytes, resident_bytes_min) =
        settings.memory.keyspace_share(1 + identity.keyspaces.len());
    let default = Keyspace::default_of(identity.cluster_id);
    let named = identity.keyspaces.iter().map(|name| Keyspace::named(name, identity.cluster_id));
    let ports = settings.keyspaces.iter().map(|keyspace| keyspace.name.clone());
    Ok(Config {
        core: CoreId(0),
        cores,
        group: default.group,
        hosted: None,
        cluster_id: identity.cluster_id,
        keyspaces: std::iter::once(default).chain(named).collect(),
        first_keyspaces: ports.filter(|name| !identity.keyspaces.contains(name)).collect(),
        member_id: identity.member_id,
        birth_id: identity.birth_id,
        epoch: identity.epoch,
        checks_peer_addresses: identity.checks_peer_addresses,
        origin,
        name: settings.name.clone(),
        peer_urls: settings.peer_urls.clone(),
        client_urls: settings.client_urls.clone(),
        binary_urls: settings.binary_urls.clone(),
        seed: random ^ unix_us(),
        // The shards' clock starts now.
        clock_origin_us: unix_us().saturating_sub(Clock::START_US),
        server_version: ETCD_VERSION.to_owned(),
        raft: RaftOptions {
            learners_max: settings.learners_max,
            heartbeat_interval_us: settings.heartbeat_interval_ms * 1000,
            election_timeout_us: settings.election_timeout_ms * 1000,
            is_strict_reconfig: settings.is_strict_reconfig,
            is_pre_vote: settings.is_pre_vote,
            leader_priority: settings.leader_priority,
            has_source: settings.follow.is_some(),
            is_peer_port_named: settings.is_peer_explicit,
            is_force_new_cluster: directory.is_forced,
            forces_peer_urls: settings.are_peer_urls_named,
        },
        clients: ClientOptions {
            max_txn_ops: settings.max_txn_ops,
            max_request_bytes: settings.max_request_bytes,
            http2: settings.http2.clone(),
            slow_call_us: settings.slow_call_us,
            has_gateway: settings.has_gateway,
            console_files: if settings.has_console { crate::driver::console::FILES } else { &[] },
            is_audited: settings.audit_log.is_some(),
            owner_connections_first: shard::placement::OWNER_CONNECTIONS_FIRST,
            cors_origins: settings.cors_origins.clone(),
            allowed_hosts: settings.allowed_hosts.clone(),
            watch_progress_interval_us: settings.watch_progress_interval_us,
            watch_points_max: u32::MAX,
            auth_token_ttl_us: u64::from(settings.auth_token_ttl_s) * 1_000_000,
            has_signed_tokens: settings.token_files.is_some(),
            response_memory_bytes: response_memory_bytes.div_ceil(cores.into()),
        },
        storage: StorageOptions {
            memory_budget_bytes,
            resident_bytes_min,
            backup_window_bytes_max: 1 << 30,
            seal_units_max: u32::MAX,
            space_reserve_bytes: 0,
            scrub_bytes_per_s: settings.scrub_bytes_per_s,
            scrub_requests_per_s: settings.scrub_requests_per_s,
            scrub_interval_us: settings.scrub_interval_us,
            quota_backend_bytes: settings.quota_backend_bytes,
            auto_compaction: settings.auto_compaction,
            has_initial_corrupt_check: settings.has_initial_corrupt_check,
            is_log_retained: settings.is_log_retained,
            interval_bytes_max: INTERVAL_BYTES_MAX,
            interval_pages_max: INTERVAL_PAGES_MAX,
            range_tombstone_keys_min: RANGE_TOMBSTONE_KEYS_MIN,
            log_tail_entries: LOG_TAIL_ENTRIES,
            writer_retention: Default::default(),
            wal_segment_sizes: SegmentSizes::default(),
        },
    })
}

/// A checkpoint interval ends after this many bytes of log.
const INTERVAL_BYTES_MAX: u64 = 64 << 20;
/// A deletion of at least this many keys writes a range tombstone. Smaller ones write a tombstone
/// per key, which takes a few milliseconds at most.
const RANGE_TOMBSTONE_KEYS_MIN: u32 = 4_096;
/// A checkpoint interval ends after this many dirty pages. A frequently changed page is written
/// once per interval, so longer intervals cost less. Checksumming this many pages takes about 20
/// ms.
const INTERVAL_PAGES_MAX: u32 = 24 * 1024;
