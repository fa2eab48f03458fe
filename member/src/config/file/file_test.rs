//! Tests that configuration files are read as etcd reads them, however they were written or saved.

use super::*;
use crate::config::Settings;
use crate::config::discovery::Discovery;

fn values_of(content: impl AsRef<[u8]>) -> Result<Values, String> {
    let mut values = Values::default();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    let outcome = read(&mut values, file.path().to_str().unwrap());
    outcome.map(|()| values).map_err(|error| error.to_string())
}

#[track_caller]
fn assert_reads(content: &str, flag: &str, expected: &str) {
    assert_eq!(values_of(content).unwrap().text(flag), expected, "{content}");
}

#[test]
fn encodings_and_line_ends_do_not_matter() {
    for end in ["\n", "\r\n", "\r"] {
        let text = format!("name: caf\u{e9}{end}# \u{1f600}{end}max-txn-ops: 7{end}");
        let marked = format!("\u{feff}{text}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        let (little, big): (Vec<u8>, Vec<u8>) = (utf16(u16::to_le_bytes), utf16(u16::to_be_bytes));
        for content in [text.as_bytes(), marked.as_bytes(), &little, &big] {
            let values = values_of(content).unwrap();
            assert_eq!([values.text("name"), values.text("max-txn-ops")], ["caf\u{e9}", "7"]);
            assert_eq!(values.warnings, [""; 0]);
        }
    }
}

#[test]
fn unreadable_files_are_refused_with_the_place_and_the_remedy() {
    for (content, part) in [
        (&b"a: 1\nname: caf\xe9\n"[..], "save it as UTF-8"),
        (b"n\0a\0", "save it as UTF-8"),
        (b"\xff\xfea\0:", "save it as UTF-8"),
        (b"a:\n\tb: 2\n", "tab"),
        (b"```yaml\na: 1\n```\n", "line 1"),
        (b"{\n\t// c\n\t\"a\": 1\n}", "must begin with #"),
        ("a: 1\nb:\u{a0}2\nc: 3\n".as_bytes(), "line "),
        (b"ETCD_NAME=m1\n", "must be a mapping"),
        (b"pre-vote: maybe\n", "pre-vote must be true or false"),
        (b"max-txn-ops: 1.5\n", "max-txn-ops must be a whole number"),
        (b"max-txn-ops: 8k\n", "without a unit"),
        (b"quota-backend-bytes: 8 gigs\n", "a size such as"),
        (b"name: {a: b}\n", "name must be a string"),
        (b"socket-options: yes\n", "socket-options must be a mapping"),
        (b"<<: 1\n", "<< must name a mapping"),
        (&vec![b' '; (16 << 20) + 1], "larger than 16 MiB"),
    ] {
        let error = values_of(content).unwrap_err();
        assert!(error.contains(part), "{part}: {error}");
    }
}

#[test]
fn a_small_file_cannot_ask_for_much_work() {
    let aliases = |anchored: String| format!("a: &a {anchored}\nb: [{}]", "*a,".repeat(90));
    for content in [
        aliases(format!("[{}]", "x,".repeat(20_000))),
        aliases("x".repeat(1 << 20)),
        format!("x: {}{}", "[".repeat(200_000), "]".repeat(200_000)),
    ] {
        let error = values_of(content).unwrap_err();
        assert!(error.contains("budget") || error.contains("limit"), "{error}");
    }
}

#[test]
fn a_syntax_error_quotes_no_password() {
    for value in ["*s3cr3t", "@s3cr3t", "'s3cr3t", "s3cr3t: x", "!!int s3cr3t", "[s3cr3t"] {
        let error = values_of(format!("follow-password: {value}\nname: a")).unwrap_err();
        assert!(!error.contains("s3cr3t"), "{error}");
    }
}

#[test]
fn scalars_follow_yaml_1_1() {
    for word in ["n", "No", "OFF", "False", "'false'"] {
        assert_reads(&format!("pre-vote: {word}"), "pre-vote", "false");
    }
    for word in ["Y", "yes", "On", "TRUE"] {
        assert_reads(
            &format!("socket-options: {{reuse-port: {word}}}"),
            "socket-reuse-port",
            "true",
        );
    }
    for number in ["2e2", "200.0", "0310", "0xC8", "2_00", "+200", "!!int 200", "!local 200"] {
        assert_reads(&format!("max-txn-ops: {number}"), "max-txn-ops", "200");
    }
    for (duration, text) in [("5e9", "5000000000ns"), ("5_000", "5000ns"), ("5s", "5s")] {
        assert_reads(
            &format!("grpc-keepalive-timeout: {duration}"),
            "grpc-keepalive-timeout",
            text,
        );
    }
    for name in ["no", "007", "1.0", "2024-01-01", "12e345678", "123456789012345678901234"] {
        assert_reads(&format!("name: {name}"), "name", name);
    }
}

#[test]
fn nulls_and_some_empty_values_mean_the_default() {
    for content in [
        "",
        "# nothing\n",
        "---\n",
        "---\n---\nname: a",
        "name:\ndata-dir: ~\npre-vote: Null\nclient-transport-security:\n",
        "listen-client-urls: ''\ninitial-cluster-state: ''\nlog-outputs: []\n",
        "self-signed-cert-validity: 0\n",
        "name: a\nname:\n",
    ] {
        assert_eq!(values_of(content).unwrap().iter().count(), 0, "{content}");
    }
}

#[test]
fn the_structure_is_read_as_in_etcd() {
    for content in [
        "NAME: right",
        "name: right\nName: wrong",
        "name: wrong\nname: right",
        "name: right\n---\nname: wrong\n[",
        "%YAML 1.1\n---\nname: right\n...\n",
        "{\n\t\"name\":\"right\"\n}",
        "base: &base {name: wrong}\n<<: *base\nname: right",
        "name: wrong\n<<: [{name: right}, {name: wrong}]",
        "1: &it right\nname: *it",
        "name: >-\n  right\n",
    ] {
        assert_reads(content, "name", "right");
    }
    assert_reads("Peer-Transport-Security: {Cert-File: a}", "peer-cert-file", "a");
    assert_reads("ClientTLSInfo: {CRLFile: a}", "client-crl-file", "a");
    assert_reads("socket-options.reuse-port: true", "socket-reuse-port", "false");
    let warnings = values_of("name: a\nname: b\nnmae: c").unwrap().warnings;
    assert!(warnings[0].contains("\"name\" is repeated") && warnings[1].contains("\"nmae\""));
}

#[test]
fn an_empty_or_false_value_yields_to_the_other_spelling() {
    for (flag, on, blanks) in [
        ("trusted-ca-file", "ca.pem", &["''", "[]", "~", "ca.pem"][..]),
        ("client-cert-auth", "true", &["false", "No", "~", "yes"]),
    ] {
        for (top, nested) in blanks.iter().flat_map(|&blank| [(on, blank), (blank, on)]) {
            let content = format!("{flag}: {top}\nclient-transport-security: {{{flag}: {nested}}}");
            assert_reads(&content, flag, on);
        }
    }
    let both = "peer-transport-security: {allowed-hostname: a, allowed-hostnames: []}";
    assert_reads(both, "peer-cert-allowed-hostname", "a");
}

#[test]
fn two_spellings_with_different_values_are_refused() {
    for content in [
        "trusted-ca-file: a\nclient-transport-security: {trusted-ca-file: s3cr3t}",
        "peer-transport-security: {allowed-hostname: a, allowed-hostnames: [s3cr3t]}",
        "discovery-insecure-transport: no\n\
         discovery-config: {client: {secure: {insecure-transport: yes}}}",
    ] {
        let error = values_of(content).unwrap_err();
        assert!(error.contains("different values") && !error.contains("s3cr3t"), "{error}");
    }
    let equal = "discovery-dial-timeout: 3s\ndiscovery-config: {client: {dial-timeout: 3e9}}";
    assert_reads(equal, "discovery-dial-timeout", "3s");
}

#[test]
fn an_empty_listen_url_is_refused_beside_a_ca_file() {
    for (side, empty) in [("client", "''"), ("peer", "[]")] {
        let content = format!(
            "listen-{side}-urls: {empty}\n{side}-transport-security: {{trusted-ca-file: a}}"
        );
        let error = Settings::check(values_of(content).unwrap()).unwrap_err().to_string();
        assert!(error.contains(&format!("--listen-{side}-urls is empty")), "{error}");
    }
}

#[test]
fn list_items_are_neither_split_nor_dropped() {
    let values = values_of("peer-transport-security: {allowed-cn: ['Acme, Inc.', 42]}").unwrap();
    assert_eq!(values.list("peer-cert-allowed-cn"), ["Acme, Inc.", "42"]);
}

#[test]
fn old_names_work_but_lose_to_current_ones() {
    let flag = "watch-progress-notify-interval";
    assert_reads(&format!("experimental-{flag}: 5000000000"), flag, "5000000000ns");
    assert_reads(&format!("experimental-{flag}: 1s\n{}: 2s", flag.to_uppercase()), flag, "2s");
    let values = values_of("experimental-initial-corrupt-check: yes").unwrap();
    assert!(Settings::check(values).unwrap().has_initial_corrupt_check);
    let error = values_of("experimental-initial-corrupt-check: always").unwrap_err();
    assert!(error.contains("must be true or false"), "{error}");
    // etcd 3.7 does not know these keys, so it starts whatever they hold.
    let values = values_of(format!("experimental-{flag}: soon\nenable-v2: {{a: b}}")).unwrap();
    assert_eq!((values.iter().count(), values.warnings.len()), (0, 2));
}

#[test]
fn an_unknown_tls_key_is_refused_unless_no_protection_is_lost() {
    for content in [
        "peer-transport-security: {new-promise: true}",
        "client-transport-security: {ca-file: a}",
        "PeerTLSInfo: {ServerName: a}",
    ] {
        assert!(values_of(content).unwrap_err().contains("would be unsafe"), "{content}");
    }
    for content in [
        "peer-transport-security: {new-promise: no}",
        "peer-transport-security: {peer-client-cert-auth: true, trusted-ca-file: a}",
        "client-transport-security: {ca-file: a, trusted-ca-file: a}",
        "client-transport-security: {skip-client-san-verification: true}",
    ] {
        assert_eq!(values_of(content).unwrap().warnings.len(), 1, "{content}");
    }
}

#[test]
fn the_discovery_section_is_read() {
    let content = "\
discovery-config:
  token: t
  client:
    endpoints: ['http://a:1', 'http://b:1']
    dial-timeout: 3e9
    secure: {insecure-transport: no, server-name: s}
    auth: {username: u, password: p}
";
    let discovery = Settings::check(values_of(content).unwrap()).unwrap().discovery;
    let Some(Discovery::Service(service)) = discovery else { panic!("{discovery:?}") };
    assert_eq!([service.token, service.user, service.password], ["t", "u", "p"]);
    assert_eq!(service.endpoints, ["http://a:1", "http://b:1"]);
    assert_eq!((service.dial_timeout.as_secs(), service.is_insecure_transport), (3, false));
    assert_eq!(service.server_name.as_deref(), Some("s"));
}

#[test]
fn every_nested_key_names_a_flag() {
    for (key, flag) in NESTED_KEYS {
        assert!(flags::find(flag).is_some() && *key == key.to_lowercase(), "{key}");
    }
}
