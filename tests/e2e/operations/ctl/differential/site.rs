//! A member with a few keys, a lease, TLS and DNS records, against which a script runs.
//!
//! Invariant: all sites have the same cluster ID and member ID, so that their output is comparable.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::LazyLock;

use kit::ca::CertificateAuthority;
use kit::process::{Member, Program};
use kit::tool::{Outcome, Tool};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use regex::{Captures, Regex};

use super::script::Line;
use crate::launchers::private_dns::Zone;

pub struct Site {
    /// `corestone ctl`, for preparations.
    pub ctl: Tool,
    /// The placeholders of a script. The first value of a name counts.
    pub values: Vec<(&'static str, String)>,
    /// A text with the cluster ID and the member ID, in decimal and hexadecimal.
    own_ids: String,
    plain: String,
    _resources: (Member, CertificateAuthority),
}

impl Site {
    /// The ports are fixed, because the test has its own network.
    pub fn start(program: &Program, number: u16, zone: &Zone) -> Site {
        let (ca, port) = (CertificateAuthority::new(), 3000 + 2 * number);
        let [plain, tls] = [port, port + 1].map(|port| format!("127.0.0.1:{port}"));
        let (domain, folder) = (format!("site{number}.test"), ca.path(".").display().to_string());
        ca.sign_for_hosts("server", vec![ServerAuth, ClientAuth], &["127.0.0.1", &domain]);
        ca.sign("root", ClientAuth);
        zone.add_host(&domain);
        for (service, port) in [("-plain", port), ("-ssl", port + 1), ("", 1)] {
            let service = format!("_etcd-client{service}._tcp.{domain}");
            zone.add_service(&service, &[(domain.clone(), port)]);
        }
        let flags = format!(
            "--listen-client-urls=http://{plain},https://{tls} --advertise-client-urls=http://{plain} \
             --initial-advertise-peer-urls=http://127.0.0.1:1 --initial-cluster=default=http://127.0.0.1:1 \
             --cert-file={folder}/server.pem --key-file={folder}/server.key --client-cert-auth \
             --trusted-ca-file={folder}/ca.pem --bcrypt-cost=4 --quota-backend-bytes=1400000"
        );
        let member = Member::start(program, &flags.split(' ').collect::<Vec<_>>());
        let ctl = Tool::ctl_at(&plain);
        for pair in ["a 1", "b 2", "c 3", "a 4"] {
            ctl.ok(&format!("put {pair}"));
        }
        // etcd decides its storage version in the background.
        ctl.wait_for("endpoint status -w json", "storageVersion");
        let own_ids = ctl.ok("member list -w json") + &ctl.ok("member list -w json --hex");
        let values = vec![
            ("$LEASE", ctl.ok("lease grant 900").split(' ').nth(1).unwrap().to_owned()),
            ("$MEMBER", ctl.ok("member list").split(',').next().unwrap().to_owned()),
            ("$NEW", "1".to_owned()),
            ("$TOKEN", "none.1".to_owned()),
            ("$PORT", port.to_string()),
            ("$PLAIN", plain.clone()),
            ("$TLS", tls),
            ("$DOMAIN", domain),
            ("$CA", folder),
        ];
        Site { ctl, values, own_ids, plain, _resources: (member, ca) }
    }

    /// Takes from a command's output what later lines need.
    pub fn learn_from(&mut self, output: &str) {
        if output.contains(" added as learner ") {
            self.values.insert(0, ("$NEW", output.split_whitespace().nth(1).unwrap().to_owned()));
        } else if output == "Authentication Enabled\n" {
            let body = r#"{"name":"root","password":"top"}"#;
            let head =
                "POST /v3/auth/authenticate HTTP/1.1\r\nHost: localhost\r\nConnection: close";
            let (mut socket, mut text) = (TcpStream::connect(&self.plain).unwrap(), String::new());
            write!(socket, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
            socket.read_to_string(&mut text).unwrap();
            let token = text.split_once(r#""token":""#).expect(&text).1.split('"').next().unwrap();
            self.values.insert(0, ("$TOKEN", token.to_owned()));
        }
    }

    /// Removes log lines, and what differs between two runs of the same program.
    pub fn comparable(&self, line: &Line, Outcome { code, stdout, stderr }: Outcome) -> Outcome {
        static RANDOM_ID: LazyLock<Regex> = LazyLock::new(|| regex(r" *\b([0-9a-f]{11,20})\b"));
        static VARYING: LazyLock<Regex> =
            LazyLock::new(|| regex(r"[\d.]+[µm]s\b|\d+\.\d+s\b|remaining\(\d+s\)|\S+/backup.db"));
        // Go's protobuf library varies its spacing from build to build.
        static ALARM: LazyLock<Regex> = LazyLock::new(|| regex(r" +alarm:(\w+) *"));
        let clean = |text: &str| {
            let text = text.replace(&self.plain, "ENDPOINT");
            let text = RANDOM_ID.replace_all(&text, |id: &Captures<'_>| {
                if self.own_ids.contains(&id[1]) { id[0].to_owned() } else { " ID".to_owned() }
            });
            ALARM.replace_all(&VARYING.replace_all(&text, "X"), " alarm:$1").into_owned()
        };
        let mut stdout = clean(&stdout);
        if line.has("status") {
            // The size of the store changes in the background.
            let sizes = regex(r#"[\d.]+ kB|\d+%|Size(InUse)?" ?: ?\d+"#);
            stdout = sizes.replace_all(&stdout, "SIZE").into_owned();
        }
        if line.has("unordered") {
            let mut parts: Vec<_> = stdout.split([',', '"']).collect();
            parts.sort_unstable();
            stdout = parts.join(",");
        }
        let is_error =
            |text: &&str| text.starts_with("Error: ") || text.contains(" is unhealthy: ");
        let errors = stderr.lines().filter(|text| is_error(text) && !line.has("wording"));
        Outcome { code, stdout, stderr: clean(&errors.collect::<String>()) }
    }
}

pub fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).unwrap()
}
