//! Validates the flags with which a standby reaches its source.

use std::path::PathBuf;

use api::routing::check_hosts;
use corestone_client::Credentials;

use super::Values;
use crate::base::config_error::ConfigError;
use crate::base::input::read_password;
use crate::base::secrets::shown_path;
use crate::remote::grpc_client::Endpoint;
use crate::remote::source::SourceAddress;
use crate::tls::{Inventory, KeyFiles, client_config};

const DEPENDENT_FLAGS: [&str; 6] = [
    "follow-cacert",
    "follow-cert",
    "follow-key",
    "follow-user",
    "follow-password",
    "follow-password-file",
];

/// How to reach the source. The `Debug` output omits the password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follow {
    /// The source's client URLs; at least one.
    pub endpoints: Vec<Endpoint>,
    ca_file: Option<PathBuf>,
    key_files: Option<KeyFiles>,
    credentials: Option<Credentials>,
    password_file: Option<PathBuf>,
}

/// Returns the source, if the flags name one.
pub(super) fn check(
    values: &Values,
    warnings: &mut Vec<String>,
) -> Result<Option<Follow>, ConfigError> {
    let invalid = |text: &str| Err(ConfigError::Invalid(text.to_owned()));
    let has = |flag: &str| !values.text(flag).is_empty();
    if !has("follow") {
        return match DEPENDENT_FLAGS.into_iter().find(|flag| has(flag)) {
            Some(flag) => invalid(&format!("--{flag} needs --follow")),
            None => Ok(None),
        };
    }
    // Without a colon, a slip such as `--follow=false` would name a host.
    let endpoints =
        values.text("follow").split(',').map(|url| url.parse().ok().filter(|_| url.contains(':')));
    let Some(endpoints) = endpoints.collect::<Option<Vec<Endpoint>>>() else {
        return invalid("--follow must be client URLs separated by commas, such as https://a:2379");
    };
    check_hosts(endpoints.iter().map(Endpoint::host)).map_err(ConfigError::Invalid)?;
    let path = |flag: &str| has(flag).then(|| PathBuf::from(values.text(flag)));
    let key_files = match (path("follow-cert"), path("follow-key")) {
        (Some(certificates), Some(key)) => Some(KeyFiles { certificates, key }),
        (None, None) => None,
        _ => return invalid("--follow-cert and --follow-key must be used together"),
    };
    let passwords = usize::from(has("follow-password")) + usize::from(has("follow-password-file"));
    if passwords != usize::from(has("follow-user")) {
        return invalid(
            "--follow-user must be used with either --follow-password or --follow-password-file",
        );
    }
    let credentials = has("follow-user").then(|| Credentials {
        name: values.text("follow-user").to_owned(),
        password: values.text("follow-password").to_owned(),
    });
    let (ca_file, password_file) = (path("follow-cacert"), path("follow-password-file"));
    // A pipe can be read only once, and that must be when the password is needed.
    if let Some(Ok((_, Some(warning)))) =
        password_file.as_deref().filter(|path| path.is_file()).map(read_password)
    {
        warnings.push(format!("the password in --follow-password-file {warning}"));
    }
    Ok(Some(Follow { endpoints, ca_file, key_files, credentials, password_file }))
}

impl Follow {
    /// Reads the password and the TLS files.
    pub(crate) fn load(&self) -> Result<SourceAddress, ConfigError> {
        let mut credentials = self.credentials.clone();
        if let (Some(credentials), Some(path)) = (&mut credentials, &self.password_file) {
            (credentials.password, _) = read_password(path).map_err(|error| {
                let path = shown_path(path);
                ConfigError::Invalid(format!("cannot read --follow-password-file {path}: {error}"))
            })?;
        }
        let load = || client_config(self.ca_file.as_deref(), self.key_files.as_ref(), false);
        let (endpoints, tls) = (self.endpoints.clone(), self.uses_tls().then(load).transpose()?);
        Ok(SourceAddress {
            endpoints,
            tls,
            credentials,
            keyspace: None,
            operator: None,
            attempts: Default::default(),
        })
    }

    /// The TLS files, if they are used.
    pub(crate) fn inventory(&self) -> Option<Inventory> {
        let (authorities, own) = (self.ca_file.as_deref(), self.key_files.as_ref());
        self.uses_tls().then(|| Inventory::of_dialer("follow-", authorities, own))
    }

    fn uses_tls(&self) -> bool {
        let has_files = self.ca_file.is_some() || self.key_files.is_some();
        self.endpoints.iter().any(|endpoint| endpoint.uses_tls(has_files))
    }
}
