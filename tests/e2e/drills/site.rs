//! The hosts of a drill, and the operator's shell.

use std::cell::RefCell;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use api::random::Random;
use kit::ca::CertificateAuthority;
use kit::http;
use kit::process::{IoDriver, Member, Mount, Program, corestone_binary};
use kit::relay::Relay;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

use crate::link;
use crate::oracle::{Oracle, TIMEOUT, eventually};

pub const DISK_SIZE: &str = "2g";
/// The quota of each shard of `users`.
pub const QUOTA: &str = "--quota-backend-bytes=1000000";

#[derive(Clone, Copy, Debug)]
pub struct Shape {
    /// Three or five.
    pub voters: usize,
    /// On every port. Peers present certificates, and clients log in with passwords.
    pub has_tls: bool,
}

impl Shape {
    pub const PLAIN: Shape = Shape { voters: 3, has_tls: false };
}

/// The fields are dropped in this order, so that the disk is unmounted before its directory is removed.
pub struct Host {
    /// `None` without the right to mount.
    pub disk: Option<Mount>,
    pub member: Member,
    pub link: Relay,
    /// The cores with which the member starts.
    pub cores: u64,
    scheme: &'static str,
}

impl Host {
    fn new(number: usize, random: &mut Random, ca: Option<&CertificateAuthority>) -> Host {
        let driver = [IoDriver::Auto, IoDriver::Portable][random.below(2) as usize];
        let flags = ["--pin=false", "--bcrypt-cost=4", "--space-reserve-bytes=33554432"];
        let mut member = Member::unstarted(&Program::Corestone(driver), &flags);
        member.set_name(&format!("m{number}"));
        let disk = Mount::tmpfs(DISK_SIZE, member.data_directory().parent().unwrap());
        let scheme = if ca.is_some() { "https" } else { "http" };
        let mut host = Host { disk, link: link::to(&member.peer_url()), member, cores: 0, scheme };
        host.set_cores(3 + random.below(2));
        host.member.add_fixed_keyspace("events");
        host.listen();
        ca.inspect(|ca| host.use_certificates(ca));
        host
    }

    pub fn set_cores(&mut self, cores: u64) {
        self.cores = cores;
        self.member.add_flag(&format!("--cores={cores}"));
    }

    fn listen(&mut self) {
        let url = |plain: String| plain.replace("http", self.scheme);
        let flags = [
            format!("--listen-client-urls={}", url(self.member.client_url())),
            format!("--advertise-client-urls={}", url(self.member.client_url())),
            format!("--listen-binary-urls={}", self.endpoint("default")),
            format!("--listen-peer-urls={}", url(self.member.peer_url())),
            format!("--initial-advertise-peer-urls={}", self.peer_url()),
            format!("--listen-keyspace-urls=events={}", url(self.member.keyspace_url())),
            format!("--listen-keyspace-binary-urls=events={}", self.endpoint("events")),
        ];
        flags.iter().for_each(|flag| self.member.add_flag(flag));
    }

    fn use_certificates(&mut self, ca: &CertificateAuthority) {
        for (flag, file) in [
            ("cert-file", "member.pem"),
            ("key-file", "member.key"),
            ("peer-cert-file", "member.pem"),
            ("peer-key-file", "member.key"),
            ("peer-trusted-ca-file", "ca.pem"),
        ] {
            self.member.add_flag(&format!("--{flag}={}", ca.path(file).display()));
        }
        self.member.add_flag("--peer-client-cert-auth");
    }

    pub fn peer_url(&self) -> String {
        format!("{}://{}", self.scheme, self.link.address)
    }

    /// The binary port of `events` has the number of its client port, on another loopback address.
    pub fn endpoint(&self, keyspace: &str) -> String {
        let plain = match (keyspace, self.member.binary_address()) {
            ("events", _) => self.member.keyspace_url().replace("127.0.0.1", "127.0.0.2"),
            (_, (host, port)) => format!("http://{host}:{port}"),
        };
        plain.replace("http", self.scheme)
    }

    /// The response to an HTTP request without TLS. It is an error unless its status is 200.
    pub fn get(&self, path: &str) -> Result<String, String> {
        let response = http::get_within(TIMEOUT, &self.member.client_url(), path)
            .map_err(|it| it.to_string())?;
        if response.status == 200 { Ok(response.text) } else { Err(response.text) }
    }

    /// Kills the member, and empties its disk.
    pub fn lose(&mut self) {
        self.member.kill();
        std::fs::remove_dir_all(self.member.data_directory()).unwrap();
    }
}

pub struct Site {
    pub oracle: Oracle,
    pub hosts: Vec<Host>,
    pub random: Random,
    ca: Option<CertificateAuthority>,
    /// The operator's current directory.
    directory: tempfile::TempDir,
    began: Instant,
    trace: RefCell<Vec<String>>,
}

impl Site {
    /// Starts the cluster, with `binary` if that is given. Each keyspace turns authentication on after
    /// its creation, so that only its own data says so.
    pub fn start(mut random: Random, shape: Shape, binary: Option<&Path>) -> Site {
        let ca = shape.has_tls.then(CertificateAuthority::new).inspect(|ca| {
            let addresses = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
            ca.sign_for_hosts("member", vec![ServerAuth, ClientAuth], &addresses);
        });
        let hosts =
            Vec::from_iter((0..shape.voters).map(|it| Host::new(it, &mut random, ca.as_ref())));
        let endpoints = |keyspace| Vec::from_iter(hosts.iter().map(|host| host.endpoint(keyspace)));
        let tls = ca.as_ref().map(|ca| ca.connector(None).config().clone());
        let oracle = Oracle::new(&endpoints("default"), &endpoints("events"), tls);
        let (directory, began) = (tempfile::tempdir().unwrap(), Instant::now());
        let mut site =
            Site { oracle, hosts, random, ca, directory, began, trace: RefCell::default() };
        site.hosts.iter_mut().for_each(|host| host.member.set_binary(binary));
        site.bootstrap();
        site.ctl(0, "keyspace create orders");
        site.ctl(0, &format!("keyspace create users --shards=2 {QUOTA}"));
        for keyspace in ["events", "orders", "users", "default"] {
            for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
                site.ctl_in(0, keyspace, words).unwrap();
            }
        }
        let large = ["events", "orders"][site.random.below(2) as usize];
        eventually("loading data", || site.oracle.group(large).fill(20));
        site
    }

    pub fn bootstrap(&mut self) {
        let initial = self.initial_cluster(&self.all());
        for host in &mut self.hosts {
            host.member.set_initial_cluster(&initial, false);
            host.member.spawn();
        }
        self.hosts.iter_mut().for_each(|host| host.member.wait_until_ready().unwrap());
    }

    pub fn initial_cluster(&self, members: &[usize]) -> String {
        let entry = |number: &usize| format!("m{number}={}", self.hosts[*number].peer_url());
        members.iter().map(entry).collect::<Vec<_>>().join(",")
    }

    pub fn all(&self) -> Vec<usize> {
        (0..self.hosts.len()).collect()
    }

    /// The members in a random order. Their number is prime, so any step visits them all.
    pub fn shuffled(&mut self) -> Vec<usize> {
        let count = self.hosts.len() as u64;
        let (first, step) = (self.random.below(count), 1 + self.random.below(count - 1));
        (0..count).map(|at| ((first + at * step) % count) as usize).collect()
    }

    /// Three different members.
    pub fn pick(&mut self) -> [usize; 3] {
        *self.shuffled().first_chunk().unwrap()
    }

    /// How many members the cluster can lose.
    pub fn minority(&self) -> usize {
        self.hosts.len() / 2
    }

    pub fn toss(&mut self) -> bool {
        self.random.below(2) == 0
    }

    pub fn trace(&self, line: &str) {
        self.trace.borrow_mut().push(format!("{:6.1?} {line:.1500}", self.began.elapsed()));
    }

    /// Runs a command whose words have no spaces. Returns its standard output and then its standard error.
    pub fn run(&self, line: &str) -> Result<String, String> {
        let mut words = line.split_whitespace();
        let mut command = match words.next().unwrap() {
            "corestone" => Command::new(corestone_binary()),
            program => Command::new(program),
        };
        let output = command.current_dir(self.directory.path()).args(words).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        self.trace(&format!(
            "{line}: {}",
            if output.status.success() { "ok" } else { text.trim() }
        ));
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    pub fn ctl_in(&self, at: usize, keyspace: &str, words: &str) -> Result<String, String> {
        let mut target = self.hosts[at].endpoint(keyspace);
        if !["default", "events"].contains(&keyspace) {
            target += &format!(" --keyspace={keyspace}");
        }
        if let Some(ca) = &self.ca {
            target += &format!(" --cacert={}", ca.path("ca.pem").display());
        }
        self.run(&format!(
            "corestone ctl --user=root:secret --command-timeout=20s --endpoints={target} {words}"
        ))
    }

    pub fn try_ctl(&self, at: usize, words: &str) -> Result<String, String> {
        self.ctl_in(at, "default", words)
    }

    #[track_caller]
    pub fn ctl(&self, at: usize, words: &str) -> String {
        self.try_ctl(at, words).unwrap_or_else(|error| panic!("{words}: {error}"))
    }

    /// Waits for the signal to go on, after work on member `at`.
    pub fn wait_for_signal(&self, at: usize) {
        if let Err(error) = self.try_ctl(at, &format!("cluster check --wait {TIMEOUT:?}")) {
            panic!("Endless: cluster check:\n{error}");
        }
        self.oracle.assert_writable();
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the operator's commands:\n{}", self.trace.borrow().join("\n"));
        }
    }
}
