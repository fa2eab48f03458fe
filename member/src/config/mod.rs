//! Turns flags, environment variables and the configuration file into validated [`Settings`].
//!
//! [`flags`] is the table of all flags, [`read`] collects their raw values, and [`Settings::check`]
//! validates them. Where etcd reports the same error, the text is etcd's.
//!
//! Invariants:
//! - Validation writes no file and binds no port.
//! - A flag that requests an unimplemented security or safety feature is refused, never ignored.

mod advertised;
pub mod auth_token;
mod checks;
mod command;
mod default_route;
pub mod discovery;
pub mod duration;
mod file;
pub mod flags;
pub mod follow;
mod identity;
pub mod initial_cluster;
pub mod keyspaces;
mod log_rotation;
mod logging;
pub mod memory;
mod number;
mod previous_data;
mod report;
mod required_certificates;
mod size;
mod tls;
pub mod url;
pub mod values;
mod wal_faults;

use std::path::PathBuf;

use auth_token::TokenFiles;
use checks::{
    allowed_hosts, capped, check_auto_compaction, check_cluster_state, check_gates, check_http2,
    check_intervals, check_one_of, check_origins, check_password_cost, check_progress_interval,
    check_slow_call, check_support, check_wal_faults, max_request_bytes, number,
};
pub use command::command;
use discovery::Discovery;
pub use identity::{cluster_id, member_id};
use initial_cluster::InitialCluster;
use keyspaces::KeyspaceSettings;
use memory::MemorySettings;
use net::http2::Limits;
pub use report::report;
use shard::config::AutoCompaction;
pub use size::parse_size;
use tls::Side;
use url::ListenAddress;
pub use values::{Invocation, read};
use values::{Values, parse_switch};
pub use wal_faults::WalFaults;

use crate::base::config_error::ConfigError;
use crate::base::log_file::Rotation;
use crate::base::machine::memory_limit_bytes;
use crate::tls::TlsFiles;

/// The I/O driver that runs the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoDriver {
    /// io_uring if it is available, otherwise the portable driver.
    Auto,
    /// io_uring; the member fails to start without it.
    Uring,
    /// epoll for sockets, and threads with `pwrite` for files.
    Portable,
}

/// When a core is pinned to a CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pin {
    /// The default: for as long as it has the CPU to itself.
    UnlessShared,
    /// `--pin`.
    Always,
    /// `--pin=false`.
    Never,
}

/// Whether a new member bootstraps a cluster or joins one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// The member is an initial member of a new cluster.
    New,
    /// The member has been added to a running cluster.
    Existing,
}

/// The validated configuration of a member.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The member's name.
    pub name: String,
    /// The data directory.
    pub data_directory: PathBuf,
    /// The directory that etcd would use, `NAME.etcd`, if `--data-dir` is not set.
    pub etcd_default_directory: Option<PathBuf>,
    /// The directory for the WALs, if it is not the data directory.
    pub wal_directory: Option<PathBuf>,
    /// The interval between Raft heartbeats.
    pub heartbeat_interval_ms: u64,
    /// The Raft election timeout.
    pub election_timeout_ms: u64,
    /// Listen addresses for gRPC and HTTP clients.
    pub listen_client: Vec<ListenAddress>,
    /// Listen addresses that serve only metrics and health checks.
    pub listen_metrics: Vec<ListenAddress>,
    /// TLS files for client connections; `None` if no client-facing URL is https.
    pub tls: Option<TlsFiles>,
    /// TLS files for peer connections; `None` if no peer URL is https.
    pub peer_tls: Option<TlsFiles>,
    /// Whether the flags ask for client certificates, even if no client URL has TLS.
    pub checks_client_certificates: bool,
    /// Whether the flags ask for peer certificates, even if no peer URL has TLS.
    pub checks_peer_certificates: bool,
    /// Listen addresses for peers.
    pub listen_peer: Vec<ListenAddress>,
    /// Whether `--listen-peer-urls` was set. If so, a port that is in use is an error.
    pub is_peer_explicit: bool,
    /// Listen addresses for the binary protocol.
    pub listen_binary: Vec<ListenAddress>,
    /// The advertised peer URLs.
    pub peer_urls: Vec<String>,
    /// Whether those are the operator's choice, and not derived from the default.
    pub are_peer_urls_named: bool,
    /// The advertised client URLs.
    pub client_urls: Vec<String>,
    /// The advertised URLs of the binary protocol.
    pub binary_urls: Vec<String>,
    /// The keyspaces other than the default one, sorted by name.
    pub keyspaces: Vec<KeyspaceSettings>,
    /// The most learners that the cluster may have at once.
    pub learners_max: usize,
    /// The unparsed `--initial-cluster`, possibly empty. Used only at bootstrap.
    pub initial_cluster: String,
    /// How to find the initial members if `--initial-cluster` is not set. Used only at bootstrap.
    pub discovery: Option<Discovery>,
    /// The source, if the cluster is or is to become a standby.
    pub follow: Option<follow::Follow>,
    /// Whether to bootstrap a cluster or join one. Used only at bootstrap.
    pub cluster_state: ClusterState,
    /// An input to the IDs of the initial members and of the cluster.
    pub cluster_token: String,
    /// Whether to refuse membership changes that would lose the quorum.
    pub is_strict_reconfig: bool,
    /// Whether to run Raft's pre-vote phase before an election.
    pub is_pre_vote: bool,
    /// Leadership moves to the members with the highest value.
    pub leader_priority: u16,
    /// Whether to compare the store with the other members' before serving clients.
    pub has_initial_corrupt_check: bool,
    /// Whether to restart as a one-member cluster, dropping all other members.
    pub is_force_new_cluster: bool,
    /// Whether a new member converts etcd's data if it finds any.
    pub imports_etcd_data: bool,
    /// Whether to keep every log entry instead of releasing old WAL segments.
    pub is_log_retained: bool,
    /// Disk space to reserve for when the disk fills. `None` selects the default; 0 disables it.
    pub space_reserve_bytes: Option<u64>,
    /// Whether `--unsafe-no-fsync` is given. It takes effect only on a lone member.
    pub wants_no_syncs: bool,
    /// The memory limit and the budgets within it.
    pub memory: MemorySettings,
    /// The rate of the continuous scrub; 0 turns it off.
    pub scrub_bytes_per_s: u64,
    /// The continuous scrub's limit on disk requests. An operator who sets its rate gets that rate instead.
    pub scrub_requests_per_s: Option<u64>,
    /// The shortest time between the beginnings of two passes of that scrub.
    pub scrub_interval_us: u64,
    /// The store's size quota. As in etcd, 0 selects the default and a negative value disables it.
    pub quota_backend_bytes: i64,
    /// The most guards or operations in one list of a transaction.
    pub max_txn_ops: usize,
    /// The largest write request.
    pub max_request_bytes: usize,
    /// The automatic compaction policy.
    pub auto_compaction: AutoCompaction,
    /// Limits on HTTP/2 client connections.
    pub http2: Limits,
    /// Calls that take at least this long are logged.
    pub slow_call_us: u64,
    /// Whether to serve the JSON gateway.
    pub has_gateway: bool,
    /// Whether the client URLs serve the web console.
    pub has_console: bool,
    /// The file of the audit log.
    pub audit_log: Option<PathBuf>,
    /// The origins whose pages may call the member, sorted. `*` stands for all.
    pub cors_origins: Vec<String>,
    /// The `Host` headers that plaintext HTTP requests may have, sorted. Empty means any.
    pub allowed_hosts: Vec<String>,
    /// The interval between progress notifications on idle watches.
    pub watch_progress_interval_us: u64,
    /// The bcrypt cost of password hashes.
    pub password_cost: u32,
    /// The keys for signed tokens; `None` selects simple tokens.
    pub token_files: Option<TokenFiles>,
    /// How long a simple token stays valid after its last use.
    pub auth_token_ttl_s: u32,
    /// Whether to set `SO_REUSEPORT` on listeners.
    pub reuse_port: bool,
    /// The name of the lowest log level that is written.
    pub log_level: String,
    /// Whether log lines are JSON instead of console text.
    pub is_log_json: bool,
    /// Where to log: `default`, `stderr`, `stdout` or file paths.
    pub log_outputs: Vec<String>,
    /// How to rotate the log file, if rotation is on.
    pub log_rotation: Option<Rotation>,
    /// The requested I/O driver.
    pub io_driver: IoDriver,
    /// The number of cores; 0 means one per available CPU, at most 4.
    pub cores: u16,
    /// Whether to pin each core's thread to a CPU.
    pub pin: Pin,
    /// Faults to inject into WAL writes, for tests.
    pub wal_faults: Option<WalFaults>,
    /// An error to report if the member has to bootstrap. A member that has data ignores it.
    pub bootstrap_refusal: Option<ConfigError>,
    /// Warnings to log at startup.
    pub warnings: Vec<String>,
}

impl Settings {
    /// Validates all values and the relations between them.
    pub fn check(mut values: Values) -> Result<Settings, ConfigError> {
        advertised::drop_default_cluster(&mut values);
        let mut warnings = values.warnings.clone();
        let mut bootstrap_refusal = check_support(&values, &mut warnings)?;
        let has_initial_corrupt_check = check_gates(&values, &mut warnings)?;
        let log_outputs = logging::outputs(&values);
        let log_rotation = log_rotation::check(&values, &log_outputs, &mut warnings)?;
        let (heartbeat_interval_ms, election_timeout_ms) = check_intervals(&values)?;
        let name = values.text("name").to_owned();
        if name == "default" && values.is_set("initial-cluster") {
            warnings.push(
                "this member has the name 'default'; give each member a unique --name".to_owned(),
            );
        }
        tls::check_empty_listen_urls(&values, &mut warnings)?;
        let peer_urls = advertised::peer_urls(&values)?;
        let listen = |flag: &str| url::check_listen(flag, values.text(flag));
        let switch = |flag: &str| parse_switch(flag, values.text(flag));
        let has_gateway = switch("enable-grpc-gateway")?;
        let has_console = switch("enable-console")?;
        if has_console && !has_gateway {
            let reason =
                "--enable-console needs the JSON gateway; remove --enable-grpc-gateway=false";
            return Err(ConfigError::Invalid(reason.to_owned()));
        }
        let (listen_client, listen_metrics) = client_and_metrics_addresses(&values, has_gateway)?;
        let max_request_bytes = max_request_bytes(&values, &mut warnings)?;
        let client_urls = advertised::client_urls(&values)?;
        let data_directory = PathBuf::from(default_directory(values.text("data-dir"), &values));
        previous_data::check(&values, &data_directory)?;
        size::check_plausible(&values, &mut warnings);
        let keyspaces = keyspaces::check(&values, &client_urls)?;
        let listen_binary = listen("listen-binary-urls")?;
        let binary_urls =
            advertised::binary_urls(&values, &listen_binary, &client_urls, &mut warnings)?;
        let keyspace_addresses = keyspaces
            .iter()
            .flat_map(|keyspace| keyspace.listen_client.iter().chain(&keyspace.listen_binary));
        let serving = listen_client.iter().chain(&listen_binary).chain(keyspace_addresses);
        let serving: Vec<_> = serving.cloned().collect();
        let listened = [&serving[..], &listen_metrics].concat();
        let uses_tls = listened.iter().any(ListenAddress::accepts_tls);
        tls::check_metrics(&values, &listen_client, &listen_metrics)?;
        let choice = tls::check_choice(&values, &mut warnings)?;
        let mut check_tls = |side, listened: (&[ListenAddress], bool)| {
            TlsFiles::from_flags(&values, side, listened, &data_directory, &choice, &mut warnings)
        };
        let tls = check_tls(Side::Clients, (&listened, uses_tls))?;
        let wal = values.text("wal-dir");
        let listen_peer = listen("listen-peer-urls")?;
        let discovery = discovery::check(&values).unwrap_or_else(|error| {
            // A member that has data needs no discovery, so left-over flags must not stop it.
            bootstrap_refusal.get_or_insert(error);
            None
        });
        // The peers that discovery finds may have https URLs.
        let has_peer_certificate =
            !values.text("peer-cert-file").is_empty() || switch("peer-auto-tls")?;
        let uses_tls = listen_peer.iter().any(ListenAddress::accepts_tls)
            || url::any_uses_tls(&peer_urls.join(","))
            || url::any_uses_tls(values.text("initial-cluster"))
            || discovery.is_some() && has_peer_certificate;
        let peer_tls = check_tls(Side::Peers, (&listen_peer, uses_tls))?;
        required_certificates::check(&values, Side::Clients, tls.as_ref(), &serving)?;
        required_certificates::check(&values, Side::Peers, peer_tls.as_ref(), &listen_peer)?;
        let limit_bytes = memory_limit_bytes() as u64;
        let memory = MemorySettings::check(&values, limit_bytes, &mut warnings)?;
        Ok(Settings {
            tls,
            peer_tls,
            checks_client_certificates: tls::asks_for_certificates(&values, "")?,
            checks_peer_certificates: tls::asks_for_certificates(&values, "peer-")?,
            data_directory,
            etcd_default_directory: values
                .text("data-dir")
                .is_empty()
                .then(|| PathBuf::from(format!("{name}.etcd"))),
            wal_directory: (!wal.is_empty()).then(|| PathBuf::from(wal)),
            heartbeat_interval_ms,
            election_timeout_ms,
            listen_client,
            listen_metrics,
            listen_peer,
            is_peer_explicit: values.is_set("listen-peer-urls"),
            listen_binary,
            client_urls: advertised::sorted(client_urls),
            binary_urls,
            keyspaces,
            learners_max: number(&values, "max-learners", 0, i64::MAX)? as usize,
            peer_urls,
            are_peer_urls_named: advertised::are_peer_urls_named(&values),
            initial_cluster: values.text("initial-cluster").to_owned(),
            discovery,
            follow: follow::check(&values, &mut warnings)?,
            cluster_state: check_cluster_state(&values)?,
            cluster_token: values.text("initial-cluster-token").to_owned(),
            is_strict_reconfig: switch("strict-reconfig-check")?,
            is_pre_vote: switch("pre-vote")?,
            leader_priority: number(&values, "leader-priority", 0, u16::MAX.into())? as u16,
            has_initial_corrupt_check,
            is_force_new_cluster: switch("force-new-cluster")?,
            imports_etcd_data: switch("import-etcd-data")?,
            is_log_retained: check_one_of(&values, "log-retention", &["bounded", "all"])? == "all",
            memory,
            scrub_bytes_per_s: number(&values, "scrub-bytes-per-second", 0, 1 << 40)? as u64,
            scrub_requests_per_s: (!values.is_set("scrub-bytes-per-second"))
                .then_some(SCRUB_REQUESTS_PER_S),
            scrub_interval_us: number(&values, "test-scrub-interval-ms", 1, 1 << 40)? as u64
                * 1_000,
            space_reserve_bytes: match values.text("space-reserve-bytes") {
                "" => None,
                _ => Some(number(&values, "space-reserve-bytes", 0, 1 << 50)? as u64),
            },
            wants_no_syncs: switch("unsafe-no-fsync")?,
            quota_backend_bytes: number(&values, "quota-backend-bytes", i64::MIN, i64::MAX)?,
            max_txn_ops: capped(&values, "max-txn-ops", 0, 1 << 20, &mut warnings)? as usize,
            max_request_bytes,
            auto_compaction: check_auto_compaction(&values, &mut warnings)?,
            http2: check_http2(&values, &mut warnings)?,
            slow_call_us: check_slow_call(&values)?,
            has_gateway,
            has_console,
            audit_log: Some(values.text("audit-log"))
                .filter(|it| !it.is_empty())
                .map(PathBuf::from),
            cors_origins: check_origins(&values)?,
            allowed_hosts: allowed_hosts(&values),
            watch_progress_interval_us: check_progress_interval(&values, &mut warnings)?,
            password_cost: check_password_cost(&values, &mut warnings)?,
            token_files: TokenFiles::check(values.text("auth-token"))?,
            auth_token_ttl_s: match capped(
                &values,
                "auth-token-ttl",
                0,
                u32::MAX.into(),
                &mut warnings,
            )? {
                0 => AUTH_TOKEN_TTL_S_DEFAULT,
                ttl_s => ttl_s as u32,
            },
            reuse_port: switch("socket-reuse-port")?,
            log_level: logging::level(&values)?,
            is_log_json: logging::is_json(&values, &mut warnings)?,
            log_outputs,
            log_rotation,
            io_driver: match values.text("io-driver") {
                "uring" => IoDriver::Uring,
                "portable" => IoDriver::Portable,
                "auto" => IoDriver::Auto,
                other => {
                    return Err(ConfigError::Invalid(format!(
                        "--io-driver={other} must be one of auto, uring, portable"
                    )));
                }
            },
            cores: number(&values, "cores", 0, CORES_MAX)? as u16,
            pin: match switch("pin")? {
                true if values.is_set("pin") => Pin::Always,
                true => Pin::UnlessShared,
                false => Pin::Never,
            },
            name,
            wal_faults: check_wal_faults(&values, &mut warnings)?,
            bootstrap_refusal,
            warnings,
        })
    }

    /// Parses `--initial-cluster`, which defaults to this member alone. Call it only at bootstrap:
    /// a restart must succeed whatever the flag holds.
    pub fn initial_cluster(&self) -> Result<InitialCluster, ConfigError> {
        match self.initial_cluster.as_str() {
            "" => Ok(InitialCluster::single_member(&self.name, &self.peer_urls)),
            text => InitialCluster::parse(text),
        }
    }

    /// Whether a new member with these settings is known to have neither a peer nor a source.
    pub fn founds_alone(&self) -> bool {
        self.cluster_state == ClusterState::New
            && self.discovery.is_none()
            && self.follow.is_none()
            && self.initial_cluster().is_ok_and(|cluster| cluster.count() == 1)
    }
}

/// Returns the addresses that serve clients, and those that serve only metrics and health checks.
fn client_and_metrics_addresses(
    values: &Values,
    has_gateway: bool,
) -> Result<(Vec<ListenAddress>, Vec<ListenAddress>), ConfigError> {
    let listen = |flag: &str| url::check_listen(flag, values.text(flag));
    let (mut client, mut metrics) = (listen("listen-client-urls")?, listen("listen-metrics-urls")?);
    // Without the gateway, an HTTP URL gives no access to the store in etcd, so it must not serve
    // gRPC here. That leaves what a metrics URL serves.
    for address in listen("listen-client-http-urls")? {
        let is_shared = client.iter().any(|other| other.shares_socket_with(&address));
        let list = if has_gateway || is_shared { &mut client } else { &mut metrics };
        list.push(address);
    }
    Ok((url::merge_duplicates(client), url::merge_duplicates(metrics)))
}

fn default_directory(explicit: &str, values: &Values) -> String {
    if !explicit.is_empty() {
        return explicit.to_owned();
    }
    match values.text("name") {
        "default" => "corestone.data".to_owned(),
        name => format!("{name}.corestone"),
    }
}

const AUTH_TOKEN_TTL_S_DEFAULT: u32 = 300;
/// The smallest cloud volumes sustain 100 requests a second, and the scrub must leave some of them to clients.
const SCRUB_REQUESTS_PER_S: u64 = 64;
/// The most cores that a member can have.
pub const CORES_MAX: i64 = 64;

#[cfg(test)]
#[path = "settings_test.rs"]
mod tests;
