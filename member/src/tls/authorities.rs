//! Holds the trusted certificates, which come from the CA file or from the operating system.
//!
//! Invariants:
//! - A change of the CA file applies from the next handshake on. While the file is unusable, the
//!   previous certificates stay trusted.
//! - The system's certificates are read once.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use jiff::Timestamp;
use rustls::DistinguishedName;

use super::aws_lc::{Certificate, Origin};
use super::watched::{ReloadLog, Reloadable, Watched};
use super::{dependents, pem, read_file, unusable};
use crate::base::config_error::ConfigError;

/// The trusted certificates.
#[derive(Debug)]
pub(super) struct Authorities {
    source: Source,
    /// Each list of names that has been announced. rustls borrows such a list for as long as the
    /// verifier lives, so none can be freed.
    announced: Vec<OnceLock<Vec<DistinguishedName>>>,
}

#[derive(Debug)]
enum Source {
    File(Watched<Bundle>),
    System(Arc<Bundle>),
}

/// The trusted certificates at one time.
#[derive(Debug)]
pub(super) struct Bundle(pub Vec<Certificate>);

impl Authorities {
    /// Loads the file at `path` or, without one, the operating system's trusted certificates.
    ///
    /// # Errors
    /// The file is unusable or has no certificate that is currently valid, or the system has no
    /// trusted certificates.
    pub fn load(path: Option<&Path>, log: &ReloadLog) -> Result<Authorities, ConfigError> {
        let source = match path {
            Some(path) => Source::File(Watched::load(&[path], log)?),
            None => Source::System(Arc::new(Bundle::of_system()?)),
        };
        Ok(Authorities { source, announced: vec![OnceLock::new(); ANNOUNCED_LISTS_MAX] })
    }

    /// The certificates that are trusted now.
    pub fn current(&self) -> Arc<Bundle> {
        match &self.source {
            Source::File(watched) => watched.current_or_last(),
            Source::System(bundle) => Arc::clone(bundle),
        }
    }

    /// Records that a handshake has accepted the certificate with which `path` begins.
    pub fn on_accepted(&self, path: &[&Certificate], now_s: i64) {
        if let (Source::File(file), Some(authority)) = (&self.source, path.last()) {
            dependents::record(file.path(), authority, path[0], now_s);
        }
    }

    /// The CA names for a certificate request, by which some clients choose their certificate.
    /// Beyond either bound the list is empty, which invites any certificate.
    pub fn subjects(&self) -> &[DistinguishedName] {
        let bundle = self.current();
        let names = || bundle.0.iter().map(|certificate| &certificate.subject_der[..]);
        if ANNOUNCED_BYTES_MAX < names().map(|name| 2 + name.len()).sum() {
            return &[];
        }
        let copy = || names().map(|name| name.to_vec().into()).collect();
        let mut lists = self.announced.iter().map(|slot| slot.get_or_init(copy));
        lists.find(|list| list.iter().map(AsRef::<[u8]>::as_ref).eq(names())).map_or(&[], |it| it)
    }
}

const ANNOUNCED_LISTS_MAX: usize = 64;
/// Half of what fits into a certificate request.
const ANNOUNCED_BYTES_MAX: usize = 32 << 10;

impl Bundle {
    /// Leaves out malformed certificates, because the operator of a member cannot be asked to repair the system's.
    fn of_system() -> Result<Bundle, ConfigError> {
        let all = rustls_native_certs::load_native_certs().certs;
        let bundle =
            Bundle(all.iter().filter_map(|der| Certificate::parse(der, Origin::Trusted)).collect());
        if bundle.0.is_empty() {
            let store = Path::new("the system's certificate store");
            return Err(unusable(store, "it is empty; set a CA file"));
        }
        Ok(bundle)
    }
}

impl Reloadable for Bundle {
    const RELOADED: &'static str = "reloaded the CA file";
    const FAILED: &'static str = "cannot reload the CA file; the previous CAs stay trusted";

    fn read(paths: &[PathBuf]) -> Result<Bundle, ConfigError> {
        let [path] = paths else { unreachable!("a bundle is one file") };
        let parse = |(der, number): (&Vec<u8>, usize)| {
            Certificate::parse(der, Origin::Trusted).ok_or_else(|| {
                let remedy = "remove it, or write it again with `openssl x509`";
                unusable(
                    path,
                    &format!(
                        "its certificate {number} is malformed or has trust settings; {remedy}"
                    ),
                )
            })
        };
        let parsed = read_file(path, pem::certificates)?
            .iter()
            .zip(1..)
            .map(parse)
            .collect::<Result<_, _>>();
        let bundle = Bundle(parsed?);
        let now_s = Timestamp::now().as_second();
        if !bundle.0.iter().any(|it| (it.not_before_s..=it.not_after_s).contains(&now_s)) {
            return Err(unusable(path, "it contains no certificate that is currently valid"));
        }
        Ok(bundle)
    }

    fn summary(&self) -> String {
        let subjects: Vec<_> = self.0.iter().take(SUBJECTS_SHOWN).map(|it| &it.subject).collect();
        format!("{} trusted: {subjects:?}", self.0.len())
    }
}

const SUBJECTS_SHOWN: usize = 8;

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    #[test]
    fn a_malformed_certificate_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let good = CertificateParams::default().self_signed(&KeyPair::generate().unwrap()).unwrap();
        let malformed = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";
        std::fs::write(file.path(), good.pem() + malformed).unwrap();
        let error = Authorities::load(Some(file.path()), &ReloadLog::default()).unwrap_err();
        assert!(error.to_string().contains("certificate 2 is malformed"), "{error}");
    }

    #[test]
    fn the_announced_names_follow_the_file_up_to_a_bound() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut text = String::new();
        let mut append = |name: String| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            text += &params.self_signed(&key).unwrap().pem();
            std::fs::write(file.path(), &text).unwrap();
        };
        append("first".to_owned());
        let authorities = Authorities::load(Some(file.path()), &ReloadLog::default()).unwrap();
        for count in 1..=ANNOUNCED_LISTS_MAX {
            assert_eq!([(); 2].map(|()| authorities.subjects().len()), [count; 2]);
            append(count.to_string());
        }
        assert!(authorities.subjects().is_empty());
        assert_eq!(authorities.current().0.len(), ANNOUNCED_LISTS_MAX + 1);

        append("x".repeat(ANNOUNCED_BYTES_MAX));
        let large = Authorities::load(Some(file.path()), &ReloadLog::default()).unwrap();
        assert!(large.subjects().is_empty());
    }
}
