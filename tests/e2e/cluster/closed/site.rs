//! A member with every kind of listener, and a plain TCP address for each way to a keyspace.

use std::sync::Arc;

use kit::ca::CertificateAuthority;
use kit::ports::free_port;
use kit::process::Member;
use kit::runtime::{block_on, new_runtime};
use kit::tool::{Tool, binary_endpoint};
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UnixStream};

use crate::corestone;

/// The name of each fixed keyspace. Such a keyspace is served only at its own ports.
const FIXED: &str = "fixed";

pub struct Site {
    pub member: Member,
    ca: CertificateAuthority,
    tls: String,
    http: String,
    metrics: String,
    /// The keyspaces with ports of their own, each with its client and binary address.
    dedicated: Vec<(String, [String; 2])>,
}

/// One way to a keyspace.
#[derive(Debug)]
pub struct Listener {
    pub name: &'static str,
    pub address: String,
    /// Whether a request must name the keyspace.
    pub needs_name: bool,
    /// Whether the JSON gateway is served, beside gRPC and the binary protocol.
    pub has_gateway: bool,
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

impl Site {
    /// An unstarted member, with ports for these keyspaces.
    pub fn new(keyspaces: &[&str]) -> Site {
        let mut member = Member::unstarted(&corestone(), &["--bcrypt-cost=4"]);
        member.use_tmpfs();
        Site::around(member, keyspaces)
    }

    /// Gives a member those listeners, from its next start on.
    pub fn around(mut member: Member, keyspaces: &[&str]) -> Site {
        let (ca, [tls, http, metrics]) =
            (CertificateAuthority::new(), [(); 3].map(|()| free_address()));
        ca.sign_for_hosts("server", vec![ServerAuth], &["127.0.0.1", "*.keyspace.db.test"]);
        let path = |name| ca.path(name).display().to_string();
        let plain = member.client_url();
        for flag in [
            format!("--listen-client-urls={plain},https://{tls},unix://{}", path("socket")),
            format!("--listen-client-http-urls=http://{http}"),
            format!("--listen-metrics-urls=http://{metrics}"),
            format!("--cert-file={}", path("server.pem")),
            format!("--key-file={}", path("server.key")),
            "--cores=2".to_owned(),
            "--enable-console".to_owned(),
        ] {
            member.add_flag(&flag);
        }
        let mut site = Site { member, ca, tls, http, metrics, dedicated: Vec::new() };
        site.add_ports(keyspaces);
        site
    }

    /// Gives these keyspaces ports of their own, from the next start on.
    pub fn add_ports(&mut self, keyspaces: &[&str]) {
        let with_ports = |name: &&str| (name.to_string(), [free_address(), free_address()]);
        self.dedicated.extend(keyspaces.iter().map(with_ports));
        for (kind, flag) in
            ["listen-keyspace-urls", "listen-keyspace-binary-urls"].iter().enumerate()
        {
            let urls =
                self.dedicated.iter().map(|(name, it)| format!("{name}=http://{}", it[kind]));
            self.member.add_flag(&format!("--{flag}={}", Vec::from_iter(urls).join(",")));
        }
    }

    pub fn ctl(&self) -> Tool {
        Tool::ctl(&self.member)
    }

    pub fn as_root(&self, password: &str) -> Tool {
        self.ctl().with(&format!("--user=root:{password}"))
    }

    /// The listeners that must not serve the group at all.
    pub fn side_addresses(&self, group: &str) -> Vec<String> {
        let shared = (group == FIXED).then(|| self.member.client_url());
        let urls = [self.metrics.clone(), self.member.peer_url()].into_iter().chain(shared);
        urls.map(|url| url.replace("http://", "")).collect()
    }

    /// The client URL for a group.
    pub fn url_of(&self, group: &str) -> String {
        match self.dedicated.iter().find(|(name, _)| name == group) {
            Some((_, [client, _])) if group == FIXED => format!("http://{client}"),
            _ => self.member.client_url(),
        }
    }

    /// Runs `work` with the ways to a keyspace or a shard, which begin with a client port.
    pub fn with_listeners<T>(&self, group: &str, work: impl AsyncFnOnce(&[Listener]) -> T) -> T {
        // The work may block, so the tunnels have a thread of their own.
        let runtime = new_runtime();
        let listeners = runtime.block_on(self.listeners(group));
        std::thread::scope(|scope| {
            let (_working, ended) = tokio::sync::oneshot::channel::<()>();
            scope.spawn(move || runtime.block_on(ended));
            block_on(work(&listeners))
        })
    }

    async fn listeners(&self, group: &str) -> Vec<Listener> {
        let listener = |name, address, needs_name, has_gateway| Listener {
            name,
            address,
            needs_name,
            has_gateway,
        };
        let socket = Arc::new(self.ca.path("socket"));
        let unix = tunnel(move || {
            let socket = Arc::clone(&socket);
            async move { UnixStream::connect(&*socket).await }
        });
        let mut listeners = vec![
            listener("client port", self.member.client_url().replace("http://", ""), true, true),
            listener("binary port", binary_endpoint(&self.member), true, false),
            listener("HTTP port", self.http.clone(), true, true),
            listener("Unix socket", unix.await, true, true),
            listener("TLS port", self.tls_tunnel("127.0.0.1").await, true, true),
        ];
        if !group.contains('/') {
            let address = self.tls_tunnel(&format!("{group}.keyspace.db.test")).await;
            listeners.push(listener("host name", address, false, true));
        }
        if group == FIXED {
            listeners.clear();
        }
        if let Some((_, [client, binary])) = self.dedicated.iter().find(|(name, _)| name == group) {
            listeners.push(listener("own port", client.clone(), false, true));
            listeners.push(listener("own binary port", binary.clone(), false, false));
        }
        listeners
    }

    async fn tls_tunnel(&self, host: &str) -> String {
        let mut config = (**self.ca.connector(None).config()).clone();
        // The member then knows the protocol by its first bytes.
        config.alpn_protocols.clear();
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let (address, host) = (self.tls.clone(), host.to_owned());
        tunnel(move || {
            let (connector, address, host) = (connector.clone(), address.clone(), host.clone());
            async move {
                let stream = TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                connector.connect(host.try_into().unwrap(), stream).await
            }
        })
        .await
    }
}

/// Listens on loopback, and joins each connection to one that `dial` makes.
async fn tunnel<S, F>(dial: impl Fn() -> F + Send + 'static) -> String
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
    F: Future<Output = std::io::Result<S>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let far = dial();
            tokio::spawn(async move {
                near.set_nodelay(true)?;
                copy_bidirectional(&mut near, &mut far.await?).await
            });
        }
    });
    address
}
