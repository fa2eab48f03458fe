//! A certificate authority (CA) for tests. It issues and revokes certificates, writes them to
//! files, and builds TLS client connectors that use them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer,
    DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair,
    KeyUsagePurpose, RevokedCertParams, SerialNumber,
};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ALL_VERSIONS, ClientConfig, RootCertStore, SupportedProtocolVersion};
use tempfile::TempDir;
use tokio_rustls::TlsConnector;

/// A CA, with a temporary directory for `ca.pem` and the files that it issues.
pub struct CertificateAuthority {
    folder: TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Default for CertificateAuthority {
    fn default() -> CertificateAuthority {
        CertificateAuthority::new()
    }
}

impl CertificateAuthority {
    pub fn new() -> CertificateAuthority {
        CertificateAuthority::valid_until(SystemTime::now() + Duration::from_secs(365 * 86_400))
    }

    /// Creates a CA whose own certificate expires at `not_after`. The ones it issues stay valid
    /// longer.
    pub fn valid_until(not_after: SystemTime) -> CertificateAuthority {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.not_after = not_after.into();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let ca = CertificateAuthority { folder: TempDir::new().unwrap(), issuer };
        std::fs::write(ca.path("ca.pem"), ca.issuer.pem()).unwrap();
        ca
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Issues a certificate with the common name `name`, as `NAME.pem` and `NAME.key`.
    pub fn sign(&self, name: &str, purpose: ExtendedKeyUsagePurpose) {
        self.sign_all(name, vec![purpose]);
    }

    /// Writes the CRL `revoked.der`, which revokes the certificates with these names.
    pub fn revoke(&self, names: &[&str]) {
        let now = rcgen::date_time_ymd(2026, 1, 1);
        let revoked = |name: &&str| RevokedCertParams {
            serial_number: SerialNumber::from_slice(name.as_bytes()),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: now,
            next_update: rcgen::date_time_ymd(2100, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: names.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).unwrap();
        std::fs::write(self.path("revoked.der"), list.der()).unwrap();
    }

    /// Issues a certificate for both server and client authentication, as a peer needs.
    pub fn sign_for_peers(&self, name: &str) {
        let purposes =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign_all(name, purposes);
    }

    pub fn sign_all(&self, name: &str, purposes: Vec<ExtendedKeyUsagePurpose>) {
        self.sign_for_hosts(name, purposes, &["127.0.0.1"]);
    }

    /// Issues a certificate whose subject alternative names are `hosts`.
    pub fn sign_for_hosts(
        &self,
        name: &str,
        purposes: Vec<ExtendedKeyUsagePurpose>,
        hosts: &[&str],
    ) {
        let hosts: Vec<_> = hosts.iter().map(ToString::to_string).collect();
        self.sign_with(name, |params| {
            params.subject_alt_names = CertificateParams::new(hosts).unwrap().subject_alt_names;
            params.extended_key_usages = purposes;
        });
    }

    /// Issues a certificate for 127.0.0.1 and for any purpose, unless `edit` changes that.
    pub fn sign_with(&self, name: &str, edit: impl FnOnce(&mut CertificateParams)) {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(SerialNumber::from_slice(name.as_bytes()));
        edit(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        std::fs::write(self.path(&format!("{name}.pem")), certificate.pem()).unwrap();
        std::fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }

    pub fn certificate(&self, name: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_file(self.path(&format!("{name}.pem"))).unwrap()
    }

    /// An HTTP/1.1 connector that trusts this CA and presents the certificate `name`, if given.
    pub fn connector(&self, name: Option<&str>) -> TlsConnector {
        self.connector_for(name, "http/1.1")
    }

    /// A connector that offers the comma-separated ALPN protocols in `protocol`.
    pub fn connector_for(&self, name: Option<&str>, protocol: &str) -> TlsConnector {
        self.connector_of_versions(name, protocol, ALL_VERSIONS)
    }

    /// A connector that offers only the given TLS versions.
    pub fn connector_of_versions(
        &self,
        name: Option<&str>,
        protocol: &str,
        versions: &[&'static SupportedProtocolVersion],
    ) -> TlsConnector {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.path("ca.pem")).unwrap()).unwrap();
        let provider = Arc::new(aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider);
        let config = config.with_protocol_versions(versions).unwrap();
        let config = config.with_root_certificates(roots);
        let mut config = match name {
            None => config.with_no_client_auth(),
            Some(name) => {
                let pem = self.path(&format!("{name}.pem"));
                let key = PrivateKeyDer::from_pem_file(self.path(&format!("{name}.key"))).unwrap();
                let chain = vec![CertificateDer::from_pem_file(pem).unwrap()];
                config.with_client_auth_cert(chain, key).unwrap()
            }
        };
        config.alpn_protocols = protocol.split(',').map(|one| one.as_bytes().to_vec()).collect();
        TlsConnector::from(Arc::new(config))
    }
}
