//! Validates the TLS flags. There is one set for client connections and one for peer connections.
//!
//! Invariants:
//! - If a URL is https, the member serves TLS there or does not start.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::url::{ListenAddress, split};
use super::{Values, parse_switch};
use crate::base::config_error::ConfigError;
use crate::files::data_directory::CERTIFICATES_NAME;
use crate::tls::{KeyFiles, Protocols, ReloadLog, RequirementFlags, SelfSigned, TlsFiles};

/// Which set of TLS flags to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Clients,
    Peers,
}

impl Side {
    /// What a caller on this side is called.
    pub(super) fn name(self) -> &'static str {
        match self {
            Side::Clients => "client",
            Side::Peers => "peer",
        }
    }
}

/// Reads the allowed TLS versions and cipher suites, which apply to both clients and peers.
pub(super) fn check_choice(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<Protocols, ConfigError> {
    let versions = ["tls-min-version", "tls-max-version"].map(|flag| values.text(flag));
    Protocols::check(versions, split(values.text("cipher-suites")), warnings)
}

/// Checks that an https metrics URL has a certificate even if no client URL is https. etcd has a
/// separate error text for this case.
pub(super) fn check_metrics(
    values: &Values,
    listen_client: &[ListenAddress],
    listen_metrics: &[ListenAddress],
) -> Result<(), ConfigError> {
    let is_alone = listen_metrics.iter().any(ListenAddress::accepts_tls)
        && !listen_client.iter().any(ListenAddress::accepts_tls);
    let has_certificate = parse_switch("auto-tls", values.text("auto-tls"))?
        || ["cert-file", "key-file"].iter().all(|flag| !values.text(flag).is_empty());
    if is_alone && !has_certificate {
        return Err(ConfigError::Invalid(
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Handles an empty `--listen-client-urls` or `--listen-peer-urls`. It may be meant to turn the
/// listener off, but as in etcd it leaves the plaintext default in place. That is refused on a side
/// that asks for certificates.
pub(super) fn check_empty_listen_urls(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<(), ConfigError> {
    for (flag, prefix) in [("listen-client-urls", ""), ("listen-peer-urls", "peer-")] {
        if !values.is_emptied(flag) {
            continue;
        }
        let text = format!("--{flag} is empty, which does not turn the listener off");
        if asks_for_certificates(values, prefix)? {
            return Err(ConfigError::Invalid(format!(
                "{text}, and its default URL would accept callers without the certificate that \
                 --{prefix}trusted-ca-file or --{prefix}client-cert-auth requires; set it to an \
                 https URL"
            )));
        }
        warnings.push(format!("{text}; set it to the URLs to listen on"));
    }
    Ok(())
}

/// Whether the flags that begin with `prefix` ask callers for certificates.
pub(super) fn asks_for_certificates(values: &Values, prefix: &str) -> Result<bool, ConfigError> {
    let switch = format!("{prefix}client-cert-auth");
    Ok(parse_switch(&switch, values.text(&switch))?
        || !values.text(&format!("{prefix}trusted-ca-file")).is_empty())
}

impl TlsFiles {
    /// Reads the TLS flags of one side, given its listen addresses and whether any of its URLs is
    /// https. Returns `None` if none is.
    pub(super) fn from_flags(
        values: &Values,
        side: Side,
        (listened, uses_tls): (&[ListenAddress], bool),
        data_directory: &Path,
        choice: &Protocols,
        warnings: &mut Vec<String>,
    ) -> Result<Option<TlsFiles>, ConfigError> {
        let (prefix, side_name) = (if side == Side::Peers { "peer-" } else { "" }, side.name());
        let text = |flag: &str| values.text(&format!("{prefix}{flag}"));
        let path = |flag: &str| Some(text(flag)).filter(|it| !it.is_empty()).map(PathBuf::from);
        let has_cert_auth = parse_switch("client-cert-auth", text("client-cert-auth"))?;
        let mut is_self_signed = parse_switch("auto-tls", text("auto-tls"))?;
        let (certificates, key) = (path("cert-file"), path("key-file"));
        if !uses_tls {
            if certificates.is_some() || path("trusted-ca-file").is_some() || is_self_signed {
                let warning = format!(
                    "the {side_name} TLS flags have no effect: no {side_name} URL is https"
                );
                warnings.push(warning);
            }
            return Ok(None);
        }
        choice.check_usable()?;
        if is_self_signed && (certificates.is_some() || key.is_some()) {
            warnings.push(format!("ignoring {side_name} auto TLS since certs given"));
            is_self_signed = false;
        }
        let generated = data_directory.join(CERTIFICATES_NAME).join(side_name);
        let key_files = match (certificates, key) {
            (Some(certificates), Some(key)) => KeyFiles { certificates, key },
            _ if is_self_signed => KeyFiles {
                certificates: generated.join("cert.pem"),
                key: generated.join("key.pem"),
            },
            _ => {
                return Err(ConfigError::Invalid(format!(
                    "TLS key/cert (--{prefix}cert-file, --{prefix}key-file) must be provided for \
                     {side_name} URLs with HTTPS scheme"
                )));
            }
        };
        let authorities = path("trusted-ca-file");
        // As in etcd, setting a CA file is enough to require certificates, and auto TLS cannot meet
        // a requirement that has no CA file.
        let requires_certificates = authorities.is_some() || (has_cert_auth && !is_self_signed);
        let files = TlsFiles {
            own: key_files,
            own_for_dialing: dialing_files(
                prefix,
                path("client-cert-file"),
                path("client-key-file"),
            )?,
            self_signed: is_self_signed.then(|| self_signed(values, listened)).transpose()?,
            authorities,
            requires_certificates,
            dialed_name: None,
            requirements: requirement_flags(values, side)?,
            protocols: choice.clone(),
            authenticates_users: has_cert_auth && requires_certificates && side == Side::Clients,
            checks_addresses: checks_addresses(values, side)?,
            reload_log: ReloadLog::default(),
        };
        if files.authorities.is_none() {
            check_without_ca(&files, prefix, side_name, warnings)?;
        }
        Ok(Some(files))
    }
}

/// Handles a side without a CA file: refuses the flags that need one, and warns about who can
/// connect.
fn check_without_ca(
    files: &TlsFiles,
    prefix: &str,
    side_name: &str,
    warnings: &mut Vec<String>,
) -> Result<(), ConfigError> {
    if files.requires_certificates {
        let text = format!(
            "--{prefix}client-cert-auth accepts a certificate from any CA that the system trusts; \
             set --{prefix}trusted-ca-file"
        );
        let RequirementFlags { common_names, hostnames, .. } = &files.requirements;
        let is_set = |name| std::env::var_os(name).is_some_and(|it| !it.is_empty());
        let has_own_cas = is_set("SSL_CERT_FILE") || is_set("SSL_CERT_DIR");
        // Anyone can get a certificate from a public CA.
        if common_names.is_empty() && hostnames.is_empty() && !has_own_cas {
            return Err(ConfigError::Invalid(text));
        }
        warnings.push(text);
        return Ok(());
    }
    if files.requirements != RequirementFlags::default() {
        let text = format!("checking {side_name} certificates requires --{prefix}trusted-ca-file");
        return Err(ConfigError::Invalid(text));
    }
    if !prefix.is_empty() {
        let text = "peers are not authenticated, so any host that reaches the peer port can act as \
            a member; set --peer-trusted-ca-file";
        warnings.push(text.to_owned());
    }
    Ok(())
}

fn checks_addresses(values: &Values, side: Side) -> Result<Option<bool>, ConfigError> {
    const SKIP: &str = "peer-skip-client-san-verification";
    const ENFORCE: &str = "peer-enforce-client-san-verification";
    let switch = |flag| parse_switch(flag, values.text(flag));
    match (side, switch(SKIP)?, switch(ENFORCE)?) {
        (Side::Clients, ..) | (_, true, false) => Ok(Some(false)),
        (_, false, true) => Ok(Some(true)),
        (_, false, false) => Ok(None),
        (_, true, true) => {
            Err(ConfigError::Invalid(format!("--{SKIP} and --{ENFORCE} are mutually exclusive")))
        }
    }
}

fn dialing_files(
    prefix: &str,
    certificates: Option<PathBuf>,
    key: Option<PathBuf>,
) -> Result<Option<KeyFiles>, ConfigError> {
    match (certificates, key) {
        (None, None) => Ok(None),
        (Some(certificates), Some(key)) => Ok(Some(KeyFiles { certificates, key })),
        _ => Err(ConfigError::Invalid(format!(
            "--{prefix}client-cert-file and --{prefix}client-key-file must both be present or both \
             absent"
        ))),
    }
}

fn self_signed(values: &Values, listened: &[ListenAddress]) -> Result<SelfSigned, ConfigError> {
    let years = values.text("self-signed-cert-validity");
    let validity_years = years.parse::<u64>().ok().filter(|years| 0 < *years).ok_or_else(|| {
        ConfigError::Invalid(format!("--self-signed-cert-validity={years} must be 1 year or more"))
    })?;
    let validity_years = validity_years.min(YEARS_MAX) as u32;
    let ip_of = |address: &ListenAddress| -> Option<IpAddr> { Some(address.socket()?.ip()) };
    Ok(SelfSigned { addresses: listened.iter().filter_map(ip_of).collect(), validity_years })
}

fn requirement_flags(values: &Values, side: Side) -> Result<RequirementFlags, ConfigError> {
    let (revocations, hostnames, common_names) = match side {
        Side::Clients => {
            ("client-crl-file", "client-cert-allowed-hostname", "client-cert-allowed-cn")
        }
        Side::Peers => ("peer-crl-file", "peer-cert-allowed-hostname", "peer-cert-allowed-cn"),
    };
    let revocations = values.text(revocations);
    let (hostnames, common_names) = (values.list(hostnames), values.list(common_names));
    if !hostnames.is_empty() && !common_names.is_empty() {
        return Err(ConfigError::Invalid(format!(
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns={common_names:?}, \
             hostnames={hostnames:?})"
        )));
    }
    Ok(RequirementFlags {
        revocations: (!revocations.is_empty()).then(|| PathBuf::from(revocations)),
        common_names,
        hostnames,
    })
}

/// The longest validity of a self-signed certificate. A longer one is cut to this.
const YEARS_MAX: u64 = 1_000;
