//! The names, ports and credentials of a release's pods, which are identified by their ordinals. The
//! chart's templates set the variables and mount the files.
//!
//! Invariant: files are read at each use, because the kubelet replaces them while a pod runs.

use std::env;
use std::path::Path;
use std::time::Duration;

use member::remote::grpc_client::Options;
use member::tls::{KeyFiles, client_config};
use net::url::{Place, Url};

use super::retry::Result;

/// The largest `replicas` that the chart's schema allows.
pub(super) const PODS_MAX: u8 = 7;
/// Not a variable, because a change of the pods' template would restart them.
const REPLICAS_FILE: &str = "/etc/corestone/scale/replicas";
const REVISION_FILE: &str = "/etc/corestone/labels/revision";

#[derive(Clone)]
pub(super) struct Pods {
    /// The name of the `StatefulSet`.
    set: String,
    /// The DNS name of its headless service.
    domain: String,
    tls_directory: Option<String>,
    peer_tls_directory: Option<String>,
    pub password_file: Option<String>,
}

impl Pods {
    pub(super) fn from_environment() -> Result<Pods> {
        Ok(Pods {
            set: required("CORESTONE_POD_SET")?,
            domain: required("CORESTONE_POD_DOMAIN")?,
            tls_directory: env::var("CORESTONE_POD_TLS").ok(),
            peer_tls_directory: env::var("CORESTONE_POD_PEER_TLS").ok(),
            password_file: env::var("CORESTONE_POD_PASSWORD_FILE").ok(),
        })
    }

    #[cfg(test)]
    pub(super) fn example() -> Pods {
        let (set, domain) = ("db".to_owned(), "db-peers".to_owned());
        Pods { set, domain, tls_directory: None, peer_tls_directory: None, password_file: None }
    }

    /// The pod in which this process runs.
    pub(super) fn own(&self) -> Result<u8> {
        let (name, set) = (required("CORESTONE_POD_NAME")?, &self.set);
        let own = (0..PODS_MAX).find(|pod| self.name(*pod) == name);
        Ok(own.ok_or(format!("{name} is not among the first {PODS_MAX} pods of {set}"))?)
    }

    pub(super) fn name(&self, pod: u8) -> String {
        format!("{}-{pod}", self.set)
    }

    pub(super) fn host(&self, pod: u8) -> String {
        format!("{}.{}", self.name(pod), self.domain)
    }

    pub(super) fn client_url(&self, pod: u8) -> String {
        format!("{}://{}:2379", self.scheme(), self.host(pod))
    }

    pub(super) fn peer_url(&self, pod: u8) -> String {
        format!("{}://{}:2380", self.scheme(), self.host(pod))
    }

    fn scheme(&self) -> &str {
        if self.tls_directory.is_some() { "https" } else { "http" }
    }

    /// The pod of the member that has these URLs. A member outside the release has none.
    pub(super) fn at(&self, peer_urls: &[String]) -> Option<u8> {
        peer_urls.iter().find_map(|url| {
            let url = Url::parse_allowing_slash(url).ok()?;
            let Place::Tcp { host, port } = url.place() else { return None };
            let is_peer_port = port == "2380" && url.uses_tls() == self.tls_directory.is_some();
            (0..PODS_MAX).find(|pod| is_peer_port && is_name_of(host, &self.host(*pod)))
        })
    }

    pub(super) fn client_options(&self) -> Result<Options> {
        options(self.tls_directory.as_deref())
    }

    pub(super) fn peer_options(&self) -> Result<Options> {
        options(self.peer_tls_directory.as_deref())
    }

    /// Root's password, if the release has authentication.
    pub(super) fn password(&self) -> Result<Option<String>> {
        let Some(path) = &self.password_file else { return Ok(None) };
        let password = member::base::input::read_password(Path::new(path));
        Ok(Some(password.map_err(|error| format!("cannot read {path}: {error}"))?.0))
    }

    /// The flags of `ctl` and `backup run`. They hold the password, so no other process may get them.
    pub(super) fn credential_flags(&self) -> Result<Vec<String>> {
        let mut flags = Vec::from_iter(self.password()?.map(|it| format!("--user=root:{it}")));
        if let Some(directory) = &self.tls_directory {
            let files = [("cacert", "ca.crt"), ("cert", "tls.crt"), ("key", "tls.key")];
            flags.extend(files.map(|(flag, file)| format!("--{flag}={directory}/{file}")));
        }
        Ok(flags)
    }
}

/// Whether `name` leads to the pod `POD.SERVICE.NAMESPACE.svc.DOMAIN` from within its namespace. The
/// search domains there complete a name that ends with the service, the namespace or `svc`.
pub(super) fn is_name_of(name: &str, host: &str) -> bool {
    let mut short_names = host.match_indices('.').skip(1).take(3).map(|(end, _)| &host[..end]);
    name.strip_suffix('.').unwrap_or(name).eq_ignore_ascii_case(host)
        || short_names.any(|short| name.eq_ignore_ascii_case(short))
}

/// The chart's value `replicas`, which `kubectl scale` does not change.
pub(super) fn replicas() -> Result<u8> {
    let text = std::fs::read_to_string(REPLICAS_FILE)
        .map_err(|error| format!("cannot read {REPLICAS_FILE}: {error}"))?;
    let count = text.trim().parse().ok().filter(|count| (1..=PODS_MAX).contains(count));
    Ok(count.ok_or(format!("{REPLICAS_FILE} must hold a number from 1 to {PODS_MAX}"))?)
}

/// In the hook, the value before the upgrade. There is none before the installation.
pub(super) fn former_replicas() -> Result<Option<u8>> {
    Path::new(REPLICAS_FILE).try_exists()?.then(replicas).transpose()
}

/// Kubernetes' name for the template from which this pod was created.
pub(super) fn revision() -> Option<String> {
    std::fs::read_to_string(REVISION_FILE).ok()
}

/// This pod's grace period.
pub(super) fn grace_s() -> Option<u32> {
    env::var("CORESTONE_POD_GRACE_SECONDS").ok()?.parse().ok()
}

fn required(name: &str) -> Result<String> {
    let unset = |_| format!("{name} is not set; run this command in a pod of the Helm chart");
    Ok(env::var(name).map_err(unset)?)
}

fn options(tls_directory: Option<&str>) -> Result<Options> {
    let tls = tls_directory.map(Path::new).map(|directory| {
        let own =
            KeyFiles { certificates: directory.join("tls.crt"), key: directory.join("tls.key") };
        client_config(Some(&directory.join("ca.crt")), Some(&own), false)
    });
    Ok(Options {
        tls: tls.transpose()?,
        server_name: None,
        dial_timeout: Duration::from_secs(3),
        keepalive_time: Duration::ZERO,
        keepalive_timeout: Duration::ZERO,
        response_bytes_max: 64 << 20,
        reconnects: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_found_under_each_spelling_of_its_pods_host() {
        let pods = Pods { domain: "db-peers.prod.svc.cluster.local".to_owned(), ..Pods::example() };
        for (url, pod) in [
            ("http://db-1.db-peers.prod.svc.cluster.local:2380", Some(1)),
            ("http://db-1.db-peers.prod.svc.cluster.local.:2380", Some(1)),
            ("http://db-2.db-peers.prod.svc:2380", Some(2)),
            ("http://DB-1.db-peers.prod:2380/", Some(1)),
            ("http://db-1.db-peers:2380", Some(1)),
            ("http://db-1:2380", None),
            ("http://db-1.db-peers.pro:2380", None),
            ("http://db-1.db-peers.prod.svc.:2380", None),
            ("http://db-1.db-peers.prod.svc.cluster:2380", None),
            ("http://db-1.db-peers.prod.svc.other.local:2380", None),
            ("http://db-1.db-peers.staging.svc:2380", None),
            ("http://db-1.db-peers.prod.svc:2390", None),
            ("https://db-1.db-peers.prod.svc:2380", None),
        ] {
            assert_eq!(pods.at(&["http://other:2380".to_owned(), url.to_owned()]), pod, "{url}");
        }
    }
}
