//! Issues the certificates of a local cluster with mutual TLS: a CA, one certificate that members
//! present to clients and peers, and one for the benchmark. All use ECDSA P-256.

use std::path::{Path, PathBuf};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, KeyUsagePurpose,
};

use super::resources::unusable_directory;
use crate::client::SecurityFlags;
use crate::error::BenchError;

/// The PEM files, in one directory.
#[derive(Clone, Debug)]
pub struct Certificates {
    directory: PathBuf,
}

impl Certificates {
    /// Writes the files into `directory`. The members' certificate is valid for `hosts`.
    ///
    /// # Errors
    /// If a host is not a name or an address, or the files cannot be written.
    pub fn issue(directory: &Path, hosts: &[&str]) -> Result<Certificates, BenchError> {
        let files = generate(hosts)
            .map_err(|error| BenchError::Other(format!("issuing certificates: {error}")))?;
        for (name, pem) in files {
            std::fs::write(directory.join(name), pem)
                .map_err(|error| unusable_directory(directory, &error))?;
        }
        Ok(Certificates { directory: directory.to_owned() })
    }

    /// The flags that make a member require certificates from clients and peers.
    pub fn member_flags(&self) -> Vec<String> {
        let files = [
            ("cert-file", "member.pem"),
            ("key-file", "member.key"),
            ("trusted-ca-file", "ca.pem"),
        ];
        let mut flags = Vec::new();
        for side in ["", "peer-"] {
            for (flag, name) in files {
                flags.push(format!("--{side}{flag}={}", self.directory.join(name).display()));
            }
            flags.push(format!("--{side}client-cert-auth"));
        }
        flags
    }

    /// The flags with which a client connects to such a member.
    pub fn client_flags(&self) -> SecurityFlags {
        SecurityFlags {
            cacert: Some(self.directory.join("ca.pem")),
            cert: Some(self.directory.join("client.pem")),
            key: Some(self.directory.join("client.key")),
            ..SecurityFlags::default()
        }
    }
}

/// The name and the text of each file.
fn generate(hosts: &[&str]) -> Result<Vec<(String, String)>, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "corestone-bench CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    let mut files = vec![("ca.pem".to_owned(), ca.pem())];
    let leaves =
        [("member", hosts, vec![ServerAuth, ClientAuth]), ("client", &[], vec![ClientAuth])];
    for (name, hosts, purposes) in leaves {
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let mut params = CertificateParams::new(hosts)?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = purposes;
        let key = KeyPair::generate()?;
        files.push((format!("{name}.pem"), params.signed_by(&key, &ca)?.pem()));
        files.push((format!("{name}.key"), key.serialize_pem()));
    }
    Ok(files)
}
