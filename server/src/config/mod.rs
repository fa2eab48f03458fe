//! From flags to what a member is started with: every relation is checked here, before anything is
//! touched, with etcd's texts where etcd has one.
//!
//! Source: fact sheet of etcd's command line, section 1; ids after the section on membership.

pub mod auth_token;
mod checks;
pub mod duration;
mod error;
pub mod flags;
mod identity;
pub mod initial_cluster;
pub mod keyspaces;
mod log_rotation;
pub mod secrets;
mod tls;
pub mod url;
pub mod values;

use std::path::PathBuf;

use auth_token::TokenFiles;
use checks::{
    check_auto_compaction, check_cluster_state, check_gates, check_http2, check_intervals,
    check_one_of, check_progress_interval, check_support, check_wal_faults, max_request_bytes,
    number, parse_duration,
};
pub use error::ConfigError;
pub use identity::{cluster_id, member_id};
use initial_cluster::InitialCluster;
use keyspaces::KeyspaceSettings;
use net::http2::Limits;
use shard::config::AutoCompaction;
use tls::Side;
use url::ListenAddress;
pub use values::{Invocation, read};
use values::{Values, parse_switch};

use crate::driver::wal::faults::WalFaults;
use crate::log_file::Rotation;
use crate::tls::TlsFiles;

/// Which driver runs the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IoDriver {
    /// io_uring where it works.
    Auto,
    /// io_uring or an error.
    Uring,
    /// Threads, epoll, pwrite.
    Portable,
}

/// Whether a new member founds a cluster or joins one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// It is one of those the cluster begins with.
    New,
    /// It was added to one that lives.
    Existing,
}

/// Everything a member is started with.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Member name.
    pub name: String,
    /// Data directory.
    pub data_directory: PathBuf,
    /// Directory of the WALs, when it is another one.
    pub wal_directory: Option<PathBuf>,
    /// Milliseconds.
    pub heartbeat_interval_ms: u64,
    /// Milliseconds.
    pub election_timeout_ms: u64,
    /// gRPC and HTTP.
    pub listen_client: Vec<ListenAddress>,
    /// /metrics, /health.
    pub listen_metrics: Vec<ListenAddress>,
    /// What clients' connections are sealed with, where their URL says https.
    pub tls: Option<TlsFiles>,
    /// The same between peers.
    pub peer_tls: Option<TlsFiles>,
    /// The peer protocol.
    pub listen_peer: Vec<ListenAddress>,
    /// The peer URLs were named, so that a taken port is an error.
    pub is_peer_explicit: bool,
    /// The binary protocol.
    pub listen_binary: Vec<ListenAddress>,
    /// The binary URLs were named, so that a taken port is an error.
    pub is_binary_explicit: bool,
    /// Advertised.
    pub peer_urls: Vec<String>,
    /// Advertised.
    pub client_urls: Vec<String>,
    /// Where other machines speak the binary protocol with this one.
    pub binary_urls: Vec<String>,
    /// Keyspaces besides the default one, in the order of their names.
    pub keyspaces: Vec<KeyspaceSettings>,
    /// Learners of the cluster at one time.
    pub learners_max: usize,
    /// As named, or empty; read at a member's birth only.
    pub initial_cluster: String,
    /// Counts at a member's birth only.
    pub cluster_state: ClusterState,
    /// Goes into the ids.
    pub cluster_token: String,
    /// Refuse changes of members that would lose the quorum.
    pub is_strict_reconfig: bool,
    /// Ask for an election before raising the term.
    pub is_pre_vote: bool,
    /// Compare the store with the others' before serving.
    pub has_initial_corrupt_check: bool,
    /// Leave all other members behind.
    pub is_force_new_cluster: bool,
    /// Drop no entry of the log.
    pub is_log_retained: bool,
    /// Space held back on the disk; `None` is the usual size, 0 is none.
    pub space_reserve_bytes: Option<u64>,
    /// Memory for responses and watch events; `None` is an eighth of the process's memory limit.
    pub response_memory_bytes: Option<usize>,
    /// Bytes, as etcd: 0 is the default, negative none.
    pub quota_backend_bytes: i64,
    /// Operations of one transaction list.
    pub max_txn_ops: usize,
    /// Bytes.
    pub max_request_bytes: usize,
    /// Automatic compaction.
    pub auto_compaction: AutoCompaction,
    /// What clients' HTTP/2 connections are held to.
    pub http2: Limits,
    /// The log hears of calls that take as long.
    pub slow_call_us: u64,
    /// Serve the JSON gateway.
    pub has_gateway: bool,
    /// Microseconds.
    pub watch_progress_interval_us: u64,
    /// Cost of a password's hash, as bcrypt counts.
    pub password_cost: u32,
    /// What tokens are signed with, if they are.
    pub token_files: Option<TokenFiles>,
    /// How long a token is good after its last use.
    pub auth_token_ttl_s: u32,
    /// SO_REUSEPORT, SO_REUSEADDR.
    pub reuse_port: bool,
    /// SO_REUSEADDR.
    pub reuse_address: bool,
    /// Log level by name.
    pub log_level: String,
    /// JSON lines, else text.
    pub is_log_json: bool,
    /// default, stderr, stdout or a path.
    pub log_outputs: Vec<String>,
    /// The one file among them is put aside when it is full.
    pub log_rotation: Option<Rotation>,
    /// The driver asked for.
    pub io_driver: IoDriver,
    /// 0: as many as allowed, at most 4.
    pub cores: u16,
    /// Pin each core's thread.
    pub is_pinned: bool,
    /// What a test wants to be wrong with the WAL's disk.
    pub wal_faults: Option<WalFaults>,
    /// Why nobody can be born with what was set; who lives is not concerned.
    pub bootstrap_refusal: Option<ConfigError>,
    /// Lines to be logged as warnings at the start.
    pub warnings: Vec<String>,
}

impl Settings {
    /// Checks everything that was set.
    pub fn check(values: Values) -> Result<Settings, ConfigError> {
        let mut warnings = values.warnings.clone();
        let birth_refusal = check_support(&values, &mut warnings)?;
        let is_compared_first = check_gates(&values, &mut warnings)?;
        let log_outputs = url::split(values.text("log-outputs"));
        let log_rotation = log_rotation::check(&values, &log_outputs, &mut warnings)?;
        let (heartbeat_interval_ms, election_timeout_ms) = check_intervals(&values)?;
        let name = values.text("name").to_owned();
        if name == "default" && values.is_set("initial-cluster") {
            warnings.push("'default' is not a good name of a member of a cluster".to_owned());
        }
        let peer_urls = url::check_advertised(
            "initial-advertise-peer-urls",
            values.text("initial-advertise-peer-urls"),
        )?;
        let listen = |flag: &str| url::check_listen(flag, values.text(flag));
        let switch = |flag: &str| parse_switch(flag, values.text(flag));
        let mut listen_client = listen("listen-client-urls")?;
        listen_client.extend(listen("listen-client-http-urls")?);
        let listen_client = url::merge_duplicates(listen_client);
        // As in etcd, a configuration file may leave it at the default.
        let is_stated =
            values.is_set("listen-client-urls") && !values.is_from_file("listen-client-urls");
        if is_stated && !values.is_set("advertise-client-urls") {
            return Err(ConfigError::Invalid(
                "--advertise-client-urls is required when --listen-client-urls is set explicitly"
                    .to_owned(),
            ));
        }
        let max_request_bytes = max_request_bytes(&values, &mut warnings)?;
        let client_urls =
            url::check_advertised("advertise-client-urls", values.text("advertise-client-urls"))?;
        let listen_metrics = listen("listen-metrics-urls")?;
        let data_directory = PathBuf::from(default_directory(values.text("data-dir"), &values));
        let keyspaces = keyspaces::check(&values, &client_urls)?;
        let mut listen_binary = listen("listen-binary-urls")?;
        let are_clients_sealed = !listen_client.is_empty()
            && listen_client.iter().all(|address| matches!(address, ListenAddress::Tls(_)));
        if are_clients_sealed && !values.is_set("listen-binary-urls") {
            // A door that nobody named has the lock of those beside it.
            listen_binary = listen_binary.into_iter().map(ListenAddress::with_tls).collect();
        }
        let of_keyspaces = keyspaces
            .iter()
            .flat_map(|keyspace| keyspace.listen_client.iter().chain(&keyspace.listen_binary));
        let listened =
            listen_client.iter().chain(&listen_metrics).chain(&listen_binary).chain(of_keyspaces);
        let listened: Vec<_> = listened.cloned().collect();
        let is_sealed = listened.iter().any(ListenAddress::accepts_tls);
        tls::check_metrics(&values, &listen_client, &listen_metrics)?;
        let choice = tls::check_choice(&values, &mut warnings)?;
        let mut check_tls = |side, listened: (&[ListenAddress], bool)| {
            TlsFiles::from_flags(&values, side, listened, &data_directory, &choice, &mut warnings)
        };
        let tls = check_tls(Side::Clients, (&listened, is_sealed))?;
        let is_guarded = tls.as_ref().is_some_and(TlsFiles::needs_certificates);
        if is_guarded && !are_clients_sealed && !values.is_set("listen-binary-urls") {
            // Nor is there one without a lock beside others that ask for certificates.
            listen_binary.clear();
        }
        let binary_urls = match values.text("advertise-binary-urls") {
            "" => url::default_advertised(&listen_binary, &client_urls),
            stated => url::check_advertised("advertise-binary-urls", stated)?,
        };
        let wal = values.text("wal-dir");
        let listen_peer = listen("listen-peer-urls")?;
        let is_sealed = listen_peer.iter().any(ListenAddress::accepts_tls)
            || peer_urls.iter().any(|url| url.starts_with("https://"))
            || values.text("initial-cluster").contains("=https://");
        let peer_tls = check_tls(Side::Peers, (&listen_peer, is_sealed))?;
        Ok(Settings {
            tls,
            peer_tls,
            data_directory,
            wal_directory: (!wal.is_empty()).then(|| PathBuf::from(wal)),
            heartbeat_interval_ms,
            election_timeout_ms,
            listen_client,
            listen_metrics,
            listen_peer,
            is_peer_explicit: values.is_set("listen-peer-urls"),
            listen_binary,
            is_binary_explicit: values.is_set("listen-binary-urls"),
            client_urls,
            binary_urls,
            keyspaces,
            learners_max: number(&values, "max-learners", 0, i32::MAX as i64)? as usize,
            peer_urls,
            initial_cluster: values.text("initial-cluster").to_owned(),
            cluster_state: check_cluster_state(&values)?,
            cluster_token: values.text("initial-cluster-token").to_owned(),
            is_strict_reconfig: switch("strict-reconfig-check")?,
            is_pre_vote: switch("pre-vote")?,
            has_initial_corrupt_check: is_compared_first,
            is_force_new_cluster: switch("force-new-cluster")?,
            is_log_retained: check_one_of(&values, "log-retention", &["bounded", "all"])? == "all",
            response_memory_bytes: match values.text("response-memory-bytes") {
                "" => None,
                _ => Some(number(&values, "response-memory-bytes", 1 << 20, 1 << 50)? as usize),
            },
            space_reserve_bytes: match values.text("space-reserve-bytes") {
                "" => None,
                _ => Some(number(&values, "space-reserve-bytes", 0, 1 << 50)? as u64),
            },
            quota_backend_bytes: number(&values, "quota-backend-bytes", i64::MIN, i64::MAX)?,
            max_txn_ops: number(&values, "max-txn-ops", 1, 1 << 20)? as usize,
            max_request_bytes,
            auto_compaction: check_auto_compaction(&values)?,
            http2: check_http2(&values)?,
            slow_call_us: parse_duration(&values, "warning-unary-request-duration")?,
            has_gateway: switch("enable-grpc-gateway")?,
            watch_progress_interval_us: check_progress_interval(&values)?,
            password_cost: match number(&values, "bcrypt-cost", 0, u32::MAX.into())? as u32 {
                cost @ 4..=31 => cost,
                // As etcd does with a cost that bcrypt does not know.
                _ => PASSWORD_COST_DEFAULT,
            },
            token_files: TokenFiles::check(values.text("auth-token"))?,
            auth_token_ttl_s: match number(&values, "auth-token-ttl", 0, u32::MAX.into())? as u32 {
                0 => AUTH_TOKEN_TTL_S_DEFAULT,
                ttl_s => ttl_s,
            },
            reuse_port: switch("socket-reuse-port")?,
            reuse_address: switch("socket-reuse-address")?,
            log_level: check_one_of(
                &values,
                "log-level",
                &["debug", "info", "warn", "error", "panic", "fatal"],
            )?,
            is_log_json: check_one_of(&values, "log-format", &["json", "console"])? == "json",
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
            is_pinned: match values.text("pin") {
                "yes" => true,
                "no" => false,
                other => parse_switch("pin", other)?,
            },
            name,
            wal_faults: check_wal_faults(&values, &mut warnings)?,
            bootstrap_refusal: birth_refusal,
            warnings,
        })
    }

    /// The members named, or this one alone; to be asked for at a member's birth only, because
    /// nothing of it counts later.
    pub fn initial_cluster(&self) -> Result<InitialCluster, ConfigError> {
        match self.initial_cluster.as_str() {
            "" => Ok(InitialCluster::single_member(&self.name, &self.peer_urls)),
            text => InitialCluster::parse(text),
        }
    }
}

fn default_directory(stated: &str, values: &Values) -> String {
    if !stated.is_empty() {
        return stated.to_owned();
    }
    match values.text("name") {
        "default" => "corestone.data".to_owned(),
        name => format!("{name}.corestone"),
    }
}

/// bcrypt's own.
const PASSWORD_COST_DEFAULT: u32 = 10;
const AUTH_TOKEN_TTL_S_DEFAULT: u32 = 300;
const CORES_MAX: i64 = 64;

#[cfg(test)]
#[path = "settings_test.rs"]
mod tests;
