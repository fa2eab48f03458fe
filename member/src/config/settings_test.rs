//! Tests how complete command lines become [`Settings`]: defaults, warnings and errors.

use std::time::Duration;

use super::flags::{self, Support};
use super::*;

fn settings(arguments: &[&str]) -> Result<Settings, ConfigError> {
    let arguments: Vec<_> = arguments.iter().map(|s| (*s).to_owned()).collect();
    match read(&arguments, &[])? {
        Invocation::Run(values) => Settings::check(values),
        other => panic!("unexpected {other:?}"),
    }
}

fn refusal(arguments: &[&str]) -> String {
    settings(arguments).expect_err("must be refused").to_string()
}

#[test]
fn defaults_listen_on_the_usual_ports() {
    let settings = settings(&[]).unwrap();
    assert_eq!(settings.data_directory, PathBuf::from("corestone.data"));
    assert_eq!(settings.listen_client[0].to_string(), "127.0.0.1:2379");
    assert!(settings.listen_binary.is_empty() && settings.binary_urls.is_empty());
    assert_eq!(settings.auto_compaction, AutoCompaction::Off);
    assert_eq!(settings.watch_progress_interval_us, 600_000_000);
    assert!(settings.warnings.is_empty(), "{:?}", settings.warnings);
}

#[test]
fn the_scrub_is_limited_in_requests_unless_its_rate_is_given() {
    let rates = |arguments: &[&str]| {
        let settings = settings(arguments).unwrap();
        (settings.scrub_bytes_per_s, settings.scrub_requests_per_s)
    };
    assert_eq!(rates(&[]), (4 << 20, Some(64)));
    assert_eq!(rates(&["--scrub-bytes-per-second=4MiB"]), (4 << 20, None));
}

#[test]
fn a_binary_url_is_advertised_only_beside_a_listener() {
    let advertise = "--advertise-binary-urls=http://a:1";
    let both = settings(&[advertise, "--listen-binary-urls=http://127.0.0.1:1"]).unwrap();
    assert_eq!((both.binary_urls, both.warnings), (vec!["http://a:1".to_owned()], Vec::new()));
    let alone = settings(&[advertise]).unwrap();
    assert!(alone.binary_urls.is_empty());
    assert!(alone.warnings[0].contains("without --listen-binary-urls"), "{:?}", alone.warnings);
}

#[test]
fn unsupported_security_settings_are_refused() {
    assert!(refusal(&["--proxy=readonly"]).contains("--proxy is refused"));
    assert_eq!(settings(&["--proxy=off"]).unwrap().warnings, [""; 0]);
    let v2 = "--discovery=https://discovery.example/s3cr3t";
    let text = settings(&[v2]).unwrap().bootstrap_refusal.unwrap().to_string();
    assert!(text.contains("--discovery is refused") && !text.contains("s3cr3t"), "{text}");
    let unused = settings(&[v2, "--discovery-srv=example"]).unwrap();
    assert_eq!(unused.bootstrap_refusal, None);
    assert_eq!(unused.warnings, ["--discovery=[redacted] has no effect in corestone"]);
    assert!(refusal(&["--auth-token=jwt,pub-key=x"]).contains("auth-token"));
    for side in ["client", "peer"] {
        let listen = format!("--listen-{side}-urls=https://127.0.0.1:1");
        let text = refusal(&[&listen, "--advertise-client-urls=https://127.0.0.1:1"]);
        assert!(text.contains("cert-file"), "{text}");
    }
    let text = refusal(&["--listen-metrics-urls=https://127.0.0.1:1"]);
    assert!(text.ends_with("must be provided for metrics secure url"), "{text}");
}

#[test]
fn each_ignored_flag_causes_one_warning_naming_it() {
    for flag in flags::all().filter(|flag| flag.support() == Support::Ignored) {
        let value = if flag.default == "true" { "false" } else { "true" };
        let warnings = settings(&[&format!("--{}={value}", flag.name)]).unwrap().warnings;
        assert_eq!(warnings.len(), 1, "{}: {warnings:?}", flag.name);
        assert!(warnings[0].contains(flag.name));
    }
}

#[test]
fn raft_intervals_are_validated_as_in_etcd() {
    for (flags, text) in [
        (
            ["--heartbeat-interval=100", "--election-timeout=499"],
            "--election-timeout[499ms] should be at least as 5 times as \
             --heartbeat-interval[100ms]",
        ),
        (
            ["--heartbeat-interval=0", "--election-timeout=1000"],
            "--heartbeat-interval must be >0 (set to 0ms)",
        ),
        (
            ["--heartbeat-interval=10", "--election-timeout=-1"],
            "--election-timeout must be >0 (set to -1ms)",
        ),
        (
            ["--heartbeat-interval=10", "--election-timeout=50001"],
            "--election-timeout[50001ms] is too long, and should be set less than 50000ms",
        ),
    ] {
        assert_eq!(refusal(&flags), text);
    }
    settings(&["--heartbeat-interval=10", "--election-timeout=100"]).unwrap();
}

#[test]
fn the_initial_cluster_is_parsed_lazily() {
    let two = "--initial-cluster=m=http://localhost:2380,n=http://localhost:2381";
    let found = settings(&["--name=m", two]).unwrap();
    assert_eq!(found.initial_cluster().unwrap().count(), 2);
    assert_eq!(found.cluster_state, ClusterState::New);
    // An invalid value must not prevent a restart, which never parses it.
    let odd = settings(&["--name=m", "--initial-cluster=n=nonsense"]).unwrap();
    assert!(odd.initial_cluster().is_err());
    let alone = settings(&["--name=m"]).unwrap().initial_cluster().unwrap();
    assert_eq!(alone.to_string(), "m=http://localhost:2380");
    let state = "--initial-cluster-state=old";
    let error = settings(&[state]).unwrap_err();
    assert_eq!(error.exit_code(), 2);
    assert_eq!(
        error.to_string(),
        "invalid value \"old\" for flag -initial-cluster-state: invalid value"
    );
}

#[test]
fn test_flags_cause_a_warning() {
    assert_eq!(settings(&[]).unwrap().wal_faults, None);
    let set = settings(&["--test-wal-sync-delay-ms=15", "--test-wal-hang-file=/tmp/h"]).unwrap();
    let faults = set.wal_faults.unwrap();
    assert_eq!(faults.sync_delay, Duration::from_millis(15));
    assert_eq!(faults.hang_file, Some(PathBuf::from("/tmp/h")));
    assert!(set.warnings[0].contains("test flags"), "{:?}", set.warnings);
}

#[test]
fn flags_of_membership_reach_the_member() {
    let defaults = settings(&[]).unwrap();
    assert!(defaults.is_strict_reconfig && defaults.is_pre_vote);
    assert!(!defaults.is_force_new_cluster);
    let flags = ["--strict-reconfig-check=false", "--pre-vote=false", "--force-new-cluster"];
    let set = settings(&flags).unwrap();
    assert!(!set.is_strict_reconfig && !set.is_pre_vote);
    assert!(set.is_force_new_cluster);
    assert!(set.warnings.is_empty(), "{:?}", set.warnings);
}

#[test]
fn keepalive_flags_set_the_http2_limits() {
    let pings = |flags: &[&str]| {
        let http2 = settings(flags).unwrap().http2;
        [
            http2.client_ping_interval_ms_min,
            http2.keep_alive_interval_ms,
            http2.keep_alive_timeout_ms,
        ]
    };
    assert_eq!(pings(&[]), [5_000, 7_200_000, 20_000]);
    let flags = ["min-time=1s", "interval=30s", "timeout=500ms"];
    let flags = flags.map(|flag| format!("--grpc-keepalive-{flag}"));
    assert_eq!(pings(&flags.each_ref().map(String::as_str)), [1_000, 30_000, 500]);
    assert_eq!(pings(&["--grpc-keepalive-min-time=0"]), [300_000, 7_200_000, 20_000]);
    assert!(refusal(&["--grpc-keepalive-interval=soon"]).contains("parse error"));
}

#[test]
fn a_refused_value_or_flag_gets_an_example() {
    assert!(refusal(&["--election-timeout=1s"]).contains("as in --election-timeout=1000"));
    assert!(refusal(&["--grpc-keepalive-interval=1x"]).contains("such as 500ms"));
    assert!(refusal(&["--auto-compaction-retention=7M"]).contains("30m or 7d"));
    assert!(refusal(&["--console"]).contains("did you mean '--enable-console'?"));
}

#[test]
fn concurrent_streams_are_unlimited_by_default() {
    let streams_max = |flags: &[&str]| {
        let set = settings(flags).unwrap();
        assert!(set.warnings.is_empty(), "{:?}", set.warnings);
        set.http2.streams_max
    };
    assert_eq!(streams_max(&[]), u32::MAX);
    assert_eq!(streams_max(&["--max-concurrent-streams=100"]), 100);
    assert_eq!(
        streams_max(&["--max-concurrent-streams=0"]),
        u32::MAX,
        "0 means no limit, as in gRPC"
    );
    let environment = [("ETCD_MAX_CONCURRENT_STREAMS".to_owned(), "7".to_owned())];
    let Ok(Invocation::Run(values)) = read(&[], &environment) else {
        panic!("the variable is valid")
    };
    assert_eq!(Settings::check(values).unwrap().http2.streams_max, 7);
    assert!(refusal(&["--max-concurrent-streams=many"]).contains("parse error"));
    assert!(refusal(&["--max-concurrent-streams=4294967296"]).contains("at most 4294967295"));
}

#[test]
fn log_retention_is_bounded_by_default() {
    assert!(!settings(&[]).unwrap().is_log_retained);
    assert!(!settings(&["--log-retention=bounded"]).unwrap().is_log_retained);
    assert!(settings(&["--log-retention=all"]).unwrap().is_log_retained);
    let refused = settings(&["--log-retention=some"]).unwrap_err();
    assert!(refused.to_string().contains("must be one of bounded, all"), "{refused}");
}

#[test]
fn retention_is_hours_a_duration_or_revisions() {
    let of = |arguments: &[&str]| settings(arguments).map(|found| found.auto_compaction);
    let retention = |text: &str| format!("--auto-compaction-retention={text}");
    assert_eq!(
        of(&[&retention("2")]),
        Ok(AutoCompaction::Periodic { retention_us: 7_200_000_000 })
    );
    assert_eq!(
        of(&[&retention("10m")]),
        Ok(AutoCompaction::Periodic { retention_us: 600_000_000 })
    );
    assert_eq!(
        of(&["--auto-compaction-mode=revision", &retention("1000")]),
        Ok(AutoCompaction::Revision { retention: 1000 })
    );
    assert_eq!(
        of(&["--auto-compaction-mode=revision", &retention("5m")]),
        Ok(AutoCompaction::Revision { retention: 300_000_000_000 })
    );
    for flags in [&[&retention("")[..]][..], &[&retention("1"), "--auto-compaction-mode="]] {
        assert_eq!(of(flags), Ok(AutoCompaction::Off));
    }
    assert_eq!(of(&[&retention("-1h")]), Ok(AutoCompaction::Off));
    assert!(of(&[&retention("-1")]).is_err());
    assert!(of(&["--auto-compaction-mode=hourly"]).is_err());
}

#[test]
fn an_explicit_listen_url_needs_an_advertise_url() {
    let text = refusal(&["--listen-client-urls=http://0.0.0.0:2379"]);
    assert!(text.contains("--advertise-client-urls is required"), "{text}");
}

#[test]
fn a_configuration_file_may_omit_the_advertise_url() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    std::io::Write::write_all(&mut file, b"listen-client-urls: http://127.0.0.1:4\n").unwrap();
    let found = settings(&["--config-file", file.path().to_str().unwrap()]).unwrap();
    assert_eq!(found.client_urls, ["http://localhost:2379"]);
}

/// Returns one field of the log line that reports the settings, and the number of warnings.
fn reported(flags: &str, field: &str) -> (String, usize) {
    let settings = settings(&flags.split(' ').collect::<Vec<_>>()).unwrap();
    let (_, value) = report(&settings).into_iter().find(|(name, _)| *name == field).unwrap();
    (value.as_str().map_or_else(|| value.to_string(), str::to_owned), settings.warnings.len())
}

#[test]
fn values_that_etcd_adjusts_are_adjusted_alike() {
    for (flag, written, used, warnings) in [
        ("watch-progress-notify-interval", "1ns", "100ms", 1),
        ("watch-progress-notify-interval", "-1s", "10m0s", 0),
        ("grpc-keepalive-interval", "10ms", "1s", 1),
        ("grpc-keepalive-min-time", "-1s", "5m0s", 0),
        ("warning-unary-request-duration", "0", "300ms", 0),
        ("warning-unary-request-duration", "-1s", "0s", 0),
        ("election-timeout", "1099", "1s", 0),
        ("bcrypt-cost", "99999999999", "10", 1),
        ("auth-token-ttl", "18446744073709551615", "4294967295", 1),
        ("max-txn-ops", "0", "0", 0),
        ("max-txn-ops", "4294967296", "1048576", 1),
        ("max-request-bytes", "10737418240", "16777216", 2),
        ("log-level", "WARNING", "warn", 0),
        ("log-level", "", "info", 0),
        ("cors", "HTTP://b:1,https://a,http://b:1", r#"["http://b:1","https://a"]"#, 0),
        ("host-whitelist", "a,*", r#"["*"]"#, 0),
        ("advertise-client-urls", "http://b:1,http://a:1", r#"["http://a:1","http://b:1"]"#, 0),
    ] {
        let found = reported(&format!("--{flag}={written}"), flag);
        assert_eq!(found, (used.to_owned(), warnings), "--{flag}={written}");
    }
}

#[test]
fn flags_affect_each_other_as_in_etcd() {
    let check = "initial-corrupt-check";
    for (flags, field, used) in [
        ("--feature-gates=AllAlpha=true", check, "true"),
        ("--feature-gates=InitialCorruptCheck=0 --feature-gates=AllAlpha=1", check, "false"),
        ("--feature-gates=InitialCorruptCheck\t=\tT,", check, "true"),
        (
            "--grpc-keepalive-interval=5s --grpc-keepalive-timeout=0",
            "grpc-keepalive-interval",
            "2h0m0s",
        ),
        ("--debug --log-level=error --logger=capnslog --log-format=", "log-level", "debug"),
        ("--debug --log-level=error --logger=zap", "log-level", "error"),
    ] {
        assert_eq!(reported(flags, field).0, used, "{flags}");
    }
    let named = settings(&["--name=m", "--initial-cluster=default=http://localhost:2380"]).unwrap();
    assert_eq!(named.initial_cluster().unwrap().to_string(), "m=http://localhost:2380");
}

#[test]
fn log_outputs_may_be_urls_and_are_written_once() {
    let outputs = |list: &str| settings(&[&format!("--log-outputs={list}")]).unwrap().log_outputs;
    assert_eq!(outputs("stderr,file:///a,stderr,file://localhost/a"), ["stderr", "/a"]);
    assert_eq!(outputs("stderr,/dev/null"), ["/dev/null"]);
}

#[test]
fn an_origin_that_no_browser_sends_is_refused() {
    for origin in ["example.com", "http://example.com:80/"] {
        assert!(refusal(&[&format!("--cors={origin}")]).contains("without a path"));
    }
}

#[test]
fn discovery_excludes_other_sources_of_members() {
    let (srv, token) = ("--discovery-srv=example", "--discovery-token=t");
    let (domain, service_name) = ("example".to_owned(), "s".to_owned());
    let found = settings(&[srv, "--discovery-srv-name=s"]).unwrap().discovery;
    assert_eq!(found, Some(Discovery::Srv { domain, service_name }));
    // Only a member without data is refused.
    let refusal = |flags: &[&str]| {
        let found = settings(flags).unwrap();
        assert_eq!(found.discovery, None);
        found.bootstrap_refusal.unwrap().to_string()
    };
    assert!(refusal(&[srv, "--initial-cluster=a=http://a:1"]).contains("multiple discovery"));
    assert!(refusal(&[token]).contains("both --discovery-token and"));
    assert!(refusal(&[token, "--discovery-endpoints=a:1,"]).contains("empty endpoints"));
}

#[test]
fn an_empty_listen_url_is_not_explicit_and_is_refused_where_certificates_are_required() {
    let found = settings(&["--listen-client-urls=", "--listen-peer-urls="]).unwrap();
    assert_eq!(found.listen_client[0].to_string(), "127.0.0.1:2379");
    assert!(!found.is_peer_explicit);
    assert_eq!(found.warnings.len(), 2, "{:?}", found.warnings);
    for (side, own, other) in [("client", "", "peer-"), ("peer", "peer-", "")] {
        let empty = format!("--listen-{side}-urls=");
        for flag in ["trusted-ca-file=a", "client-cert-auth"] {
            let text = refusal(&[&empty, &format!("--{own}{flag}")]);
            assert!(text.contains(&format!("--listen-{side}-urls is empty")), "{text}");
        }
        settings(&[&empty, &format!("--{other}trusted-ca-file=a")]).unwrap();
    }
    let replaced = ["--listen-peer-urls=", "--listen-peer-urls=http://127.0.0.1:1"];
    let found = settings(&[replaced[0], replaced[1], "--peer-trusted-ca-file=a"]).unwrap();
    assert!(found.is_peer_explicit);
}

#[test]
fn every_size_takes_a_unit() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("settings.yaml");
    for name in flags::all().map(|flag| flag.name).filter(|name| name.contains("-bytes")) {
        for (text, bytes) in [("1.5GiB", "1610612736"), ("8 MB", "8000000"), ("010", "8")] {
            std::fs::write(&file, format!("{name}: {text}")).unwrap();
            let variable = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
            for invocation in [
                read(&[format!("--{name}={text}")], &[]),
                read(&[], &[(variable, text.to_owned())]),
                read(&[format!("--config-file={}", file.display())], &[]),
            ] {
                let Invocation::Run(values) = invocation.unwrap() else { panic!("{name}") };
                assert_eq!(values.text(name), bytes, "{name}");
            }
        }
        assert!(refusal(&[&format!("--{name}=8gigs")]).contains("such as 512MiB"), "{name}");
    }
    assert!(refusal(&["--response-memory-bytes=512"]).contains("at least 1 MiB"));
    assert!(refusal(&["--response-memory-bytes=2PiB"]).contains("at most 1 PiB"));
}

#[test]
fn a_size_that_seems_to_lack_its_unit_causes_a_warning() {
    for (name, _) in size::PLAUSIBLE_BYTES_MIN {
        let warnings = |text| settings(&[&format!("--{name}={text}")]).unwrap().warnings.concat();
        assert!(warnings("8").contains(&format!("--{name} is only 8 bytes")), "{name}");
        assert_eq!(warnings("8MiB"), "");
    }
    let off = settings(&["--quota-backend-bytes=-1", "--space-reserve-bytes=0"]).unwrap();
    assert_eq!(off.warnings.concat(), "");
}

#[test]
fn only_an_empty_store_is_refused_beside_previous_data() {
    for mark in ["member/snap/db", "default.etcd/member/snap/db", "data/corestone.json"] {
        let base = tempfile::tempdir().unwrap();
        let create = |name: &str| {
            let path = base.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        };
        let previous = format!("--previous-data-dir={}/old", base.path().display());
        let data = format!("--data-dir={}/new", base.path().display());
        settings(&[&previous, &data]).unwrap();
        create("old/notes.txt");
        settings(&[&previous, &data]).unwrap();
        create(&format!("old/{mark}"));
        for flag in ["--name=a", "--import-etcd-data"] {
            assert!(refusal(&[&previous, &data, flag]).contains("holds no store, but"), "{mark}");
        }
        for flag in
            ["--previous-data-dir=", "--initial-cluster-state=existing", "--follow=http://a:1"]
        {
            settings(&[&previous, &data, flag]).unwrap();
        }
        create("new/corestone.json");
        settings(&[&previous, &data]).unwrap();
    }
}
