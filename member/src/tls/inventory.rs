//! Reads a member's TLS files as its next start would, and lists the certificates that it depends on. No
//! handshake is needed for that.
//!
//! Invariant: while a file is unusable, its last contents are listed, since those stay in use.
//!
//! Source: docs/reference/security.md and docs/design/security.md.

use std::path::{Path, PathBuf};

use rustls::crypto::aws_lc_rs::default_provider;

use super::authorities::Bundle;
use super::aws_lc::{Certificate, Purpose};
use super::chain::Rules;
use super::key_pair::KeyPair;
use super::requirements::Revocations;
use super::watched::{Reloadable, Stamp, stamps_of};
use super::{KeyFiles, SelfSigned, TlsFiles, dependents, expiry};
use crate::base::config_error::ConfigError;

/// The files for one kind of connection: with clients, with peers, or to another cluster.
#[derive(Debug)]
pub(crate) struct Inventory {
    own: Vec<(File<KeyPair>, Purpose)>,
    authorities: Option<File<Bundle>>,
    revocations: Option<File<Revocations>>,
    generated: Option<(SelfSigned, KeyFiles)>,
}

#[derive(Debug)]
struct File<T> {
    flag: String,
    paths: Vec<PathBuf>,
    last: Option<T>,
}

/// A certificate that the member depends on.
#[derive(Clone, Debug)]
pub(crate) struct Dated {
    /// The flag that names its file.
    pub flag: String,
    pub kind: Kind,
    pub subject: String,
    pub not_before_s: i64,
    pub not_after_s: i64,
    /// It expires soon, or has expired.
    pub is_due: bool,
    /// For a CA, the subject of a certificate that still needs it.
    pub dependent: Option<String>,
}

/// A certificate's place in a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Certificate,
    Intermediate,
    Authority,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Certificate => "certificate",
            Kind::Intermediate => "intermediate",
            Kind::Authority => "authority",
        }
    }
}

impl Inventory {
    pub fn of_clients(files: &TlsFiles) -> Inventory {
        Inventory::of_listener(files, "", "client-crl-file")
    }

    pub fn of_peers(files: &TlsFiles) -> Inventory {
        let mut inventory = Inventory::of_listener(files, "peer-", "peer-crl-file");
        let dialing = files.own_for_dialing.as_ref();
        inventory.own.extend(dialing.map(|it| pair("peer-client-cert-file", it, Purpose::Client)));
        inventory
    }

    /// The files of a client, whose flags begin with `prefix`.
    pub fn of_dialer(
        prefix: &str,
        authorities: Option<&Path>,
        own: Option<&KeyFiles>,
    ) -> Inventory {
        Inventory {
            own: Vec::from_iter(own.map(|it| pair(&format!("{prefix}cert"), it, Purpose::Client))),
            authorities: authorities.map(|path| File::new(&format!("{prefix}cacert"), &[path])),
            revocations: None,
            generated: None,
        }
    }

    fn of_listener(files: &TlsFiles, prefix: &str, revocations_flag: &str) -> Inventory {
        let flag = if files.self_signed.is_some() { "auto-tls" } else { "cert-file" };
        let (authorities, revocations) = (&files.authorities, &files.requirements.revocations);
        let authorities_flag = format!("{prefix}trusted-ca-file");
        Inventory {
            own: vec![pair(&format!("{prefix}{flag}"), &files.own, Purpose::Server)],
            authorities: authorities.as_ref().map(|path| File::new(&authorities_flag, &[path])),
            revocations: revocations.as_ref().map(|path| File::new(revocations_flag, &[path])),
            generated: files.self_signed.clone().map(|it| (it, files.own.clone())),
        }
    }

    /// A value that changes whenever one of the files does.
    pub fn stamps(&self) -> Vec<Stamp> {
        let own = self.own.iter().map(|(file, _)| &file.paths);
        let paths = own.chain(self.authorities.iter().map(|file| &file.paths));
        let paths = paths.chain(self.revocations.iter().map(|file| &file.paths));
        paths.flat_map(|paths| stamps_of(paths)).collect()
    }

    /// Renews a generated certificate if that is due. Returns its flag and the outcome, if it was.
    pub fn renew(&self, now_s: i64) -> Option<(&str, Result<(), ConfigError>)> {
        let (parameters, files) = self.generated.as_ref()?;
        Some((&self.own[0].0.flag, parameters.renew_if_due(files, now_s)?))
    }

    /// Reads all files. Returns the flag of each, and the error with which a start would fail.
    pub fn read(&mut self) -> Vec<(String, Option<String>)> {
        let mut all: Vec<_> = self.own.iter_mut().map(|(file, _)| file.read()).collect();
        if self.generated.as_ref().is_some_and(|(_, files)| SelfSigned::is_missing(files)) {
            // A start generates them again.
            all[0].1 = None;
        }
        all.extend(self.authorities.as_mut().map(File::read));
        all.extend(self.revocations.as_mut().map(File::read));
        all
    }

    /// The certificates that count, as they were last read.
    pub fn certificates(&self, now_s: i64) -> Vec<Dated> {
        let dated = |flag: &str, kind, it: &Certificate, dependent| Dated {
            flag: flag.to_owned(),
            kind,
            subject: it.subject.clone(),
            not_before_s: it.not_before_s,
            not_after_s: it.not_after_s,
            is_due: expiry::is_due(it, now_s),
            dependent,
        };
        let bundle = self.authorities.as_ref().and_then(|file| file.last.as_ref());
        let trusted = bundle.map_or(&[][..], |bundle| &bundle.0);
        let algorithms = default_provider().signature_verification_algorithms;
        let (mut all, mut own_authorities) = (Vec::new(), Vec::new());
        for (file, purpose) in &self.own {
            let Some(KeyPair { chain, .. }) = &file.last else { continue };
            let rules = Rules { purpose: *purpose, now_s, algorithms };
            let (between, authority) = expiry::issuers_of(chain, trusted, &rules);
            all.push(dated(&file.flag, Kind::Certificate, &chain.end, None));
            all.extend(between.iter().map(|it| dated(&file.flag, Kind::Intermediate, it, None)));
            own_authorities.extend(authority.map(|it| (&it.der, &chain.end.subject)));
        }
        let Some(File { flag, paths, .. }) = &self.authorities else { return all };
        let last_end_s = trusted.iter().map(|it| it.not_after_s).max();
        for authority in expiry::unrenewed(trusted) {
            let own = own_authorities.iter().find(|(der, _)| **der == authority.der);
            let own = own.map(|(_, subject)| (*subject).clone());
            let dependent = own.or_else(|| dependents::any_of(&paths[0], authority, now_s));
            if dependent.is_some() || Some(authority.not_after_s) == last_end_s {
                all.push(dated(flag, Kind::Authority, authority, dependent));
            }
        }
        all
    }
}

impl<T: Reloadable> File<T> {
    fn new(flag: &str, paths: &[&Path]) -> File<T> {
        let paths = paths.iter().map(|path| path.to_path_buf()).collect();
        File { flag: flag.to_owned(), paths, last: None }
    }

    fn read(&mut self) -> (String, Option<String>) {
        // A pipe has its contents only once, and opening it again may block.
        let is_stream =
            |path: &PathBuf| path.metadata().is_ok_and(|it| !it.is_file() && !it.is_dir());
        if self.paths.iter().any(is_stream) {
            return (self.flag.clone(), None);
        }
        let read = T::read(&self.paths).map(|value| self.last = Some(value));
        (self.flag.clone(), read.err().map(|error| error.to_string()))
    }
}

fn pair(flag: &str, files: &KeyFiles, purpose: Purpose) -> (File<KeyPair>, Purpose) {
    (File::new(flag, &[&files.certificates, &files.key]), purpose)
}

#[cfg(test)]
#[path = "inventory_test.rs"]
mod tests;
