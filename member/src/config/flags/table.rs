//! The table of all server flags, grouped as `--help` and docs/reference/configuration.md list them.
//!
//! Each entry gives a flag's name, default and description. After changing one, update the manual
//! with `UPDATE=1 cargo test --workspace --lib reference`.

use super::{Flag, Section, Support, Syntax};

/// All flags, by section.
#[rustfmt::skip]
pub const SECTIONS: &[Section] = &[
    section("Member", Support::Implemented, MEMBER),
    section("Client and peer addresses", Support::Implemented, LISTENERS),
    section("Cluster", Support::Implemented, CLUSTER),
    section("Discovery", Support::Implemented, DISCOVERY),
    section("Standby", Support::Implemented, STANDBY),
    section("Keyspaces", Support::Implemented, KEYSPACES),
    section("Storage and compaction", Support::Implemented, STORAGE),
    section("Requests and connections", Support::Implemented, REQUESTS),
    section("TLS for clients", Support::Implemented, CLIENT_TLS),
    section("TLS between members", Support::Implemented, PEER_TLS),
    section("TLS for clients and members", Support::Implemented, COMMON_TLS),
    section("Authentication", Support::Implemented, AUTHENTICATION),
    section("Logging", Support::Implemented, LOGGING),
    section("CPU and I/O", Support::Implemented, RUNTIME),
    section("Ignored flags", Support::Ignored, IGNORED),
    section("Ignored flags of etcd 3.4 to 3.6", Support::Ignored, REMOVED),
    section("Flags ignored without a warning", Support::Redundant, REDUNDANT),
    section("Refused flags", Support::Refused, REFUSED),
    section("Flags refused on the first start", Support::RefusedAtBootstrap, V2_DISCOVERY),
    section("Flags for tests", Support::TestOnly, TESTING),
];

#[rustfmt::skip]
const MEMBER: &[Flag] = &[
    text("name", "default", "The member's name, which must be unique in its cluster."),
    text("data-dir", "",
        "The directory for the member's data. It is created if it does not exist.")
        .defaults_to("`NAME.corestone`, or `corestone.data` for the name `default`"),
    text("wal-dir", "",
        "A separate directory for the write-ahead log (WAL), for example on a faster disk. Each \
         member needs its own.")
        .defaults_to("the data directory"),
    switch("import-etcd-data", "false",
        "If the data directory holds a stopped etcd member, convert it beside the original, which \
         stays as it is. The flag may stay set afterwards."),
    text("previous-data-dir", "",
        "Refuse to start a new, empty cluster while this directory, or one in it, holds a store of \
         etcd or corestone. The systemd unit sets it to `/var/lib/etcd`."),
];

#[rustfmt::skip]
const LISTENERS: &[Flag] = &[
    urls("listen-client-urls", DEFAULT_CLIENT,
        "Comma-separated URLs on which to serve gRPC and HTTP clients. A listen URL is http or \
         https with an IP address or `localhost`, or `unix://PATH` or `unixs://PATH`. `0.0.0.0` \
         and `[::]` both listen on IPv4 and IPv6. Setting this flag requires \
         `--advertise-client-urls`."),
    urls("listen-client-http-urls", "",
        "More client URLs, meant for HTTP. Unlike in etcd, they serve gRPC too, unless the gateway \
         is off."),
    urls("advertise-client-urls", DEFAULT_CLIENT, "The client URLs to publish in the member list."),
    text("listen-binary-urls", "",
        "More URLs for the binary protocol and gRPC, which every client URL serves too."),
    text("advertise-binary-urls", "", "The binary protocol's URLs to publish in the member list.")
        .defaults_to("derived from the listen URLs"),
    urls("listen-peer-urls", DEFAULT_PEER,
        "URLs on which to accept connections from other members."),
    urls("initial-advertise-peer-urls", DEFAULT_PEER,
        "The URLs at which other members reach this one. To change them later, use `member \
         update`."),
    urls("listen-metrics-urls", "", "More URLs that serve only `/metrics` and the health checks."),
    switch("socket-reuse-port", "false",
        "Set `SO_REUSEPORT` on listeners, so that several processes can bind one port."),
];

#[rustfmt::skip]
const CLUSTER: &[Flag] = &[
    text("initial-cluster", "",
        "All members of the cluster, as `NAME=PEER_URL,NAME=PEER_URL`. Used only on the first \
         start.")
        .defaults_to("this member alone"),
    text("initial-cluster-state", "new",
        "`new` to bootstrap a cluster, or `existing` to join one after `member add`. Used only on \
         the first start."),
    text("initial-cluster-token", "etcd-cluster",
        "An input to the cluster and member IDs. Give each cluster its own. Used only on the \
         first start."),
    integer("heartbeat-interval", "100",
        "Time between the leader's heartbeats, in milliseconds."),
    integer("election-timeout", "1000",
        "Time without a heartbeat after which a follower starts an election, in milliseconds. It \
         must be at least five heartbeat intervals and at most 50000, and is rounded down to whole \
         intervals."),
    switch("pre-vote", "true",
        "Check that an election can be won before starting it, so that a reconnecting member does \
         not depose the leader."),
    integer("leader-priority", "0",
        "From 0 to 65535. The leaders of all keyspaces move to the available members with the \
         highest priority."),
    switch("strict-reconfig-check", "true",
        "Refuse membership changes that would leave the cluster without a quorum."),
    integer("max-learners", "1", "The most learners that the cluster may have at once."),
    switch("force-new-cluster", "false",
        "Start a one-member cluster from this data directory. For disaster recovery only: writes \
         that this member lacks are lost. It acts once, and is refused while the cluster has a \
         quorum that serves."),
    text("feature-gates", "",
        "etcd's feature gates, as `NAME=true,NAME=false`. `InitialCorruptCheck=true` compares the \
         store with the other members' before serving clients. etcd's other gates are ignored."),
];

#[rustfmt::skip]
const DISCOVERY: &[Flag] = &[
    text("discovery-srv", "",
        "Find the initial members in this domain's `_etcd-server-ssl._tcp` and `_etcd-server._tcp` \
         SRV records, instead of in `--initial-cluster`. Used only on the first start."),
    text("discovery-srv-name", "",
        "A suffix for the SRV service names, as in `_etcd-server-SUFFIX._tcp`, so that clusters \
         can share a domain."),
    text("discovery-endpoints", "",
        "Find the initial members through the cluster at these comma-separated client URLs, \
         instead of in `--initial-cluster`. Used only on the first start."),
    text("discovery-token", "",
        "The name under which the initial members register with the discovery service."),
    duration("discovery-dial-timeout", "2s", "Time allowed to connect to the discovery service."),
    duration("discovery-request-timeout", "5s",
        "Time allowed for a request to the discovery service."),
    duration("discovery-keepalive-time", "2s",
        "Idle time after which the member pings the discovery service."),
    duration("discovery-keepalive-timeout", "6s",
        "Time that the discovery service has to acknowledge a ping."),
    switch("discovery-insecure-transport", "true",
        "Allow a connection to the discovery service without TLS."),
    switch("discovery-insecure-skip-tls-verify", "false",
        "Do not verify the discovery service's certificate."),
    text("discovery-cert", "", "PEM file of the certificate to present to the discovery service."),
    text("discovery-key", "", "PEM file of the private key for `--discovery-cert`."),
    text("discovery-cacert", "",
        "PEM file of the CAs that sign the discovery service's certificate.")
        .defaults_to("the system's CAs"),
    text("discovery-server-name", "",
        "The name that the discovery service's certificate must have. etcd has this setting only \
         in its configuration file.")
        .defaults_to("the endpoint's host"),
    text("discovery-user", "", "The user name for the discovery service."),
    text("discovery-password", "", "The password of `--discovery-user`."),
];

#[rustfmt::skip]
const STANDBY: &[Flag] = &[
    text("follow", "",
        "Comma-separated client URLs of an etcd or corestone cluster, the source. A new cluster \
         whose members all have this flag becomes a read-only standby of it. After the promotion, \
         keep the flag while the source runs, because it protects the locks that are held there."),
    text("follow-cacert", "", "The CAs that sign the source's certificates.")
        .defaults_to("the system's CAs"),
    text("follow-cert", "", "The certificate to present to the source."),
    text("follow-key", "", "The private key of `--follow-cert`."),
    text("follow-user", "", "A user of the source that has the role `root`."),
    text("follow-password", "", "The password of `--follow-user`."),
    text("follow-password-file", "", "A file whose first line is the password of `--follow-user`."),
];

#[rustfmt::skip]
const KEYSPACES: &[Flag] = &[
    text("listen-keyspace-urls", "",
        "Client ports that serve one keyspace each, as `NAME=URL,NAME=URL`. A new cluster creates \
         these keyspaces, so give all its members the same names. Otherwise a port refuses \
         requests until its keyspace exists."),
    text("listen-keyspace-binary-urls", "",
        "The keyspaces' URLs for the binary protocol, as `NAME=URL,NAME=URL`."),
    text("advertise-keyspace-urls", "",
        "The keyspaces' client URLs to publish, as `NAME=URL,NAME=URL`.")
        .defaults_to("derived from the listen URLs"),
];

#[rustfmt::skip]
const STORAGE: &[Flag] = &[
    size("quota-backend-bytes", "0",
        "The store size at which the NOSPACE alarm stops writes. 0 means 2 GiB, and a negative \
         value means no quota."),
    size("space-reserve-bytes", "",
        "Disk space to set aside, so that the member keeps running when the disk fills. 0 \
         disables the reserve.")
        .defaults_to("1/32 of the disk, between 96 and 320 MiB, but at most 1/8 of the disk; \
                      a member without peers begins with 24 MiB"),
    switch("unsafe-no-fsync", "false",
        "For tests: do not sync commits and checkpoints. A power cut can then lose writes or the \
         whole store. It applies only to a member that was created with it and has no peers."),
    size("memory-budget-bytes", "",
        "The memory for the store's pages, the log, responses and buffers, shared by all \
         keyspaces. The store may be larger. 0 means the default.")
        .defaults_to("3/4 of the machine's memory or of the cgroup's limit, whichever is lower"),
    size("scrub-bytes-per-second", "4194304",
        "The rate at which the member keeps reading its store from disk, to find and repair \
         corrupt pages before they are needed. 0 turns the continuous scrub off. Unless this flag \
         is set, the scrub also keeps to 64 disk requests a second."),
    text("auto-compaction-mode", "periodic",
        "How `--auto-compaction-retention` is measured: `periodic` for time, or `revision` for \
         revisions."),
    text("auto-compaction-retention", "0",
        "How much history automatic compaction keeps: a duration or a number of hours in \
         `periodic` mode, a number of revisions in `revision` mode. 0 turns it off."),
    text("log-retention", "bounded",
        "`bounded` releases Raft log entries that are no longer needed. `all` keeps every entry \
         for `corestone inspect log`, so disk use grows without limit."),
];

#[rustfmt::skip]
const REQUESTS: &[Flag] = &[
    size("max-request-bytes", "1572864",
        "The size of the largest write request. Values above 16 MiB are lowered to that."),
    integer("max-txn-ops", "128",
        "The most comparisons, or the most operations of one branch, in a transaction."),
    size("response-memory-bytes", "",
        "The part of the memory budget that responses and watch events may use, at least 1 MiB.")
        .defaults_to("1/6 of `--memory-budget-bytes`, but at most 1/8 of the memory limit"),
    duration("watch-progress-notify-interval", "0",
        "Time between progress notifications on idle watches that request them. Values below 100ms \
         are raised to that, and 0 means 10m."),
    integer("max-concurrent-streams", "4294967295",
        "The most open HTTP/2 streams per client connection. 0 means no limit."),
    duration("grpc-keepalive-min-time", "5s",
        "Minimum interval between a client's pings. A client that keeps pinging faster is \
         disconnected. 0 means 5m."),
    duration("grpc-keepalive-interval", "2h",
        "Idle time after which the member pings a client. Values below 1s are raised to that. 0 \
         restores the defaults of this flag and the next."),
    duration("grpc-keepalive-timeout", "20s",
        "Time that a client has to acknowledge a ping before it is disconnected. 0 restores the \
         defaults of this flag and the previous one."),
    switch("enable-grpc-gateway", "true", "Serve the v3 API as JSON over HTTP on the client URLs."),
    switch("enable-console", "false",
        "Serve the web console at `/ui` on the client URLs."),
    urls("cors", "",
        "Comma-separated origins that web pages may call from, as in `https://example.com:8443`. \
         `*` allows every page. A request from a page of any other origin gets status 403."),
    text("host-whitelist", "*",
        "Comma-separated host names, without ports, that HTTP requests to the client port may use. \
         Others get status 421. TLS connections, gRPC and the metrics port are exempt. Web pages \
         without TLS may use the listed names, which `*` does not permit."),
];

#[rustfmt::skip]
const CLIENT_TLS: &[Flag] = &[
    text("cert-file", "",
        "PEM file of the certificate to present on https client, binary and metrics URLs."),
    text("key-file", "", "PEM file of the private key for `--cert-file`."),
    switch("auto-tls", "false",
        "Generate a self-signed certificate for clients, unless `--cert-file` is set."),
    text("trusted-ca-file", "",
        "PEM file of the CAs that sign client certificates. If it is set, every TLS client must \
         present one. The file is reloaded when it changes."),
    switch("client-cert-auth", "false",
        "Use the common name of a client's certificate as its user name. This needs \
         `--trusted-ca-file`, and a client listener that accepts only TLS."),
    text("client-crl-file", "", "DER or PEM file of revoked client certificates."),
    text("client-cert-allowed-cn", "",
        "Accept only client certificates with one of these comma-separated common names. etcd has \
         this setting only in its configuration file."),
    text("client-cert-allowed-hostname", "",
        "Accept only client certificates that are valid for one of these comma-separated hosts."),
];

#[rustfmt::skip]
const PEER_TLS: &[Flag] = &[
    text("peer-cert-file", "", "PEM file of the certificate to present on https peer URLs."),
    text("peer-key-file", "", "PEM file of the private key for `--peer-cert-file`."),
    switch("peer-auto-tls", "false",
        "Generate a self-signed certificate for peers, unless `--peer-cert-file` is set."),
    text("peer-client-cert-file", "",
        "PEM file of the certificate to present when connecting to a peer.")
        .defaults_to("`--peer-cert-file`"),
    text("peer-client-key-file", "", "PEM file of the private key for `--peer-client-cert-file`.")
        .defaults_to("`--peer-key-file`"),
    text("peer-trusted-ca-file", "",
        "PEM file of the CAs that sign peer certificates. If it is set, every TLS peer must \
         present one. The file is reloaded when it changes."),
    switch("peer-client-cert-auth", "false",
        "Require certificates from peers, which `--peer-trusted-ca-file` already does. This needs \
         that file, and a peer listener that accepts only TLS."),
    text("peer-crl-file", "", "DER or PEM file of revoked peer certificates."),
    text("peer-cert-allowed-cn", "",
        "Accept only peer certificates with one of these comma-separated common names."),
    text("peer-cert-allowed-hostname", "",
        "Accept only peer certificates that are valid for one of these comma-separated hosts. \
         Cannot be combined with `--peer-cert-allowed-cn`."),
    switch("peer-skip-client-san-verification", "false",
        "Do not check that a peer's certificate matches the address it connects from, for example \
         behind NAT."),
    switch("peer-enforce-client-san-verification", "false",
        "Refuse a peer whose certificate does not match its address. That is the default, but a \
         member of a cluster that release 0.1.0 created starts only with this flag or \
         `--peer-skip-client-san-verification`."),
];

#[rustfmt::skip]
const COMMON_TLS: &[Flag] = &[
    text("tls-min-version", "TLS1.2", "The oldest TLS version to accept: `TLS1.2` or `TLS1.3`."),
    text("tls-max-version", "", "The newest TLS version to accept: `TLS1.2` or `TLS1.3`.")
        .defaults_to("`TLS1.3`"),
    text("cipher-suites", "",
        "Comma-separated cipher suites to allow with TLS 1.2. Only ECDHE with AES-GCM or \
         ChaCha20-Poly1305 is supported.")
        .defaults_to("all supported suites"),
    integer("self-signed-cert-validity", "1",
        "Years for which a generated certificate is valid. More than 1000 counts as 1000."),
];

#[rustfmt::skip]
const AUTHENTICATION: &[Flag] = &[
    text("auth-token", "simple",
        "The kind of token that a login returns: `simple`, or `jwt` with options, as in \
         `jwt,sign-method=RS256,priv-key=FILE,pub-key=FILE,ttl=5m`."),
    integer("auth-token-ttl", "300",
        "Seconds for which a simple token stays valid after its last use. 0 means the default."),
    integer("bcrypt-cost", "10",
        "The bcrypt cost of new password hashes, from 4 to 31. Other values mean the default."),
];

#[rustfmt::skip]
const LOGGING: &[Flag] = &[
    text("log-level", "info",
        "The lowest level to log, in any letter case: `debug`, `info`, `warn` or `error`. \
         `dpanic`, `panic` and `fatal` mean `error`."),
    switch("debug", "false",
        "The same as `--log-level=debug`. As in etcd 3.4, it has no effect beside `--logger=zap`."),
    text("log-format", "json",
        "`json` for one JSON object per line, or `console` for tab-separated text."),
    text("log-outputs", "default",
        "Comma-separated destinations: `stderr`, `stdout`, file paths or `file://` URLs. `default` \
         and `systemd/journal` mean `stderr`."),
    text("audit-log", "",
        "Append one JSON line to this file for each write, login and administrative call."),
    switch("enable-log-rotation", "false",
        "Rotate the log file by size. `--log-outputs` must name one file."),
    text("log-rotation-config-json", LOG_ROTATION,
        "Rotate at `maxsize` MiB, and keep at most `maxbackups` old files for at most `maxage` \
         days, where 0 means no limit. `localtime` and `compress` are ignored."),
    duration("warning-unary-request-duration", "300ms",
        "Log a warning for a request that takes at least this long. 0 means the default."),
];

#[rustfmt::skip]
const RUNTIME: &[Flag] = &[
    integer("cores", "0",
        "The number of threads that serve requests, at most 64. 0 means one per available CPU, at \
         most 4. It is raised if needed to give each fixed keyspace its own."),
    switch("pin", "true",
        "Pin each of those threads to one CPU. Unless the flag is given, a thread is pinned only \
         while it has the CPU to itself."),
    text("io-driver", "auto",
        "`uring` requires io_uring, `portable` uses epoll and threads, and `auto` uses io_uring \
         if it is available."),
];

#[rustfmt::skip]
const IGNORED: &[Flag] = &[
    integer("snapshot-count", "10000", "corestone schedules its own checkpoints."),
    integer("snapshot-catchup-entries", "5000",
        "corestone decides how much log to keep for followers."),
    integer("max-snapshots", "5", "There are no snapshot files to retain."),
    integer("max-wals", "5", "WAL segments are released when they are no longer needed."),
    switch("memory-mlock", "false", "The store's pages are not locked in memory."),
    text("backend-bbolt-freelist-type", "map", "The store does not use bbolt."),
    duration("backend-batch-interval", "0", "The store does not use bbolt."),
    integer("backend-batch-limit", "0", "The store does not use bbolt."),
    integer("bootstrap-defrag-threshold-megabytes", "0", "The store is not defragmented at startup."),
    integer("compaction-batch-limit", "0", "corestone paces compaction itself."),
    duration("compaction-sleep-interval", "0", "corestone paces compaction itself."),
    duration("compact-hash-check-time", "1m", "Members compare their stores at every checkpoint."),
    switch("initial-election-tick-advance", "true",
        "The first election's timing is not configurable."),
    duration("raft-read-timeout", "5s", "Timeouts of peer connections are not configurable."),
    duration("raft-write-timeout", "5s", "Timeouts of peer connections are not configurable."),
    duration("downgrade-check-time", "5s", "There are no downgrades."),
    text("discovery-fallback", "exit", "There is no v2 discovery."),
    text("client-cert-file", "",
        "The JSON gateway makes no connection of its own, so it needs no client certificate."),
    text("client-key-file", "",
        "The JSON gateway makes no connection of its own, so it needs no client key."),
    duration("warning-apply-duration", "100ms",
        "Use `--warning-unary-request-duration` to log slow requests."),
    text("metrics", "basic", "There is only one set of metrics."),
    switch("enable-pprof", "false", "There are no Go profiling endpoints."),
    switch("enable-distributed-tracing", "false", "There is no tracing."),
    text("distributed-tracing-address", "localhost:4317", "There is no tracing."),
    text("distributed-tracing-service-name", "etcd", "There is no tracing."),
    text("distributed-tracing-instance-id", "", "There is no tracing."),
    integer("distributed-tracing-sampling-rate", "0", "There is no tracing."),
];

#[rustfmt::skip]
pub(super) const REMOVED: &[Flag] = &[
    switch("enable-v2", "false", "There is no v2 API."),
    text("experimental-enable-v2v3", "", "There is no v2 API."),
    text("discovery-proxy", "", "There is no v2 discovery."),
    integer("proxy-failure-wait", "5000", "There is no v2 proxy."),
    integer("proxy-refresh-interval", "30000", "There is no v2 proxy."),
    integer("proxy-dial-timeout", "1000", "There is no v2 proxy."),
    integer("proxy-write-timeout", "5000", "There is no v2 proxy."),
    integer("proxy-read-timeout", "0", "There is no v2 proxy."),
    text("log-output", "default", "Use `--log-outputs`."),
    text("log-package-levels", "", "Use `--log-level`."),
    switch("next-cluster-version-compatible", "false", "There are no downgrades."),
];

#[rustfmt::skip]
const REDUNDANT: &[Flag] = &[
    duration("corrupt-check-time", "0s",
        "Members always compare their stores, at every checkpoint."),
    switch("socket-reuse-address", "false",
        "Listeners can always rebind their port after a restart."),
    text("logger", "zap",
        "Log lines always have zap's layout. `capnslog` causes a warning, and other values are an \
         error."),
    text("v2-deprecation", "write-only", "There is no v2 store."),
];

#[rustfmt::skip]
const REFUSED: &[Flag] = &[
    text("proxy", "off",
        "There is no v2 proxy, and a host with `on` or `readonly` is not meant to be a member."),
];

#[rustfmt::skip]
const V2_DISCOVERY: &[Flag] = &[
    text("discovery", "",
        "There is no v2 discovery. Use `--initial-cluster`, `--discovery-srv` or \
         `--discovery-endpoints`; beside one of those, this flag is ignored."),
];

#[rustfmt::skip]
const TESTING: &[Flag] = &[
    integer("test-wal-sync-delay-ms", "0",
        "Report each WAL write as durable this many milliseconds late, from 0 to 60000. \
         Everything else keeps running, as it does with a slow disk."),
    text("test-wal-hang-file", "",
        "Report no WAL write as durable while this file exists, as if the disk hung. The member \
         checks the file every 5 ms while a write is held back. If it is stopped meanwhile, it \
         exits after its 5 s shutdown limit."),
    size("test-resident-bytes", "",
        "Keep this much of each keyspace's store in memory, as if everything else had used up the \
         memory budget."),
    integer("test-scrub-interval-ms", "600000",
        "The shortest time between the beginnings of two passes of the continuous scrub."),
];

const DEFAULT_CLIENT: &str = "http://localhost:2379";
const DEFAULT_PEER: &str = "http://localhost:2380";
const LOG_ROTATION: &str =
    r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#;

const fn section(title: &'static str, support: Support, flags: &'static [Flag]) -> Section {
    Section { title, support, flags }
}

const fn text(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { name, default, computed_default: "", syntax: Syntax::Text, help }
}

const fn urls(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { syntax: Syntax::Urls, ..text(name, default, help) }
}

const fn integer(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { syntax: Syntax::Integer, ..text(name, default, help) }
}

const fn size(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { syntax: Syntax::Size, ..text(name, default, help) }
}

const fn switch(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { syntax: Syntax::Switch, ..text(name, default, help) }
}

const fn duration(name: &'static str, default: &'static str, help: &'static str) -> Flag {
    Flag { syntax: Syntax::Duration, ..text(name, default, help) }
}

impl Flag {
    /// Describes the value that is computed when the flag is empty.
    const fn defaults_to(self, computed_default: &'static str) -> Flag {
        Flag { computed_default, ..self }
    }
}
