//! The authentication and TLS flags of `corestone ctl` and `backup run`, which have etcdctl's names.

use std::io;
use std::path::PathBuf;

use api::endpoint::Endpoint;
use clap::Args;
use corestone_client::{Credentials, Options};
use member::base::config_error::ConfigError;
use member::checkup::ClientFiles;
use member::tls::{KeyFiles, client_config};

use super::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure};
use super::password;

#[derive(Debug, Args)]
pub(crate) struct SecurityArguments {
    /// Log in as NAME or NAME:PASSWORD; a missing password is read from the terminal
    #[arg(long, global = true, default_value = "", hide_default_value = true)]
    user: String,
    /// The password to log in with; --user is then only a name
    #[arg(long, global = true, default_value = "", hide_default_value = true)]
    password: String,
    /// PEM file of the CAs that may sign the server's certificate [default: the system's CAs]
    #[arg(long, global = true)]
    cacert: Option<PathBuf>,
    /// PEM file of the client certificate to present
    #[arg(long, global = true)]
    cert: Option<PathBuf>,
    /// PEM file of the private key for --cert
    #[arg(long, global = true)]
    key: Option<PathBuf>,
    /// Accept any server certificate; this is unsafe outside tests
    #[arg(long, global = true)]
    insecure_skip_tls_verify: bool,
}

impl SecurityArguments {
    /// Returns the client options for `endpoints`, for a command outside `corestone ctl`.
    pub(crate) fn options(&self, endpoints: Vec<String>) -> Result<Options, String> {
        let mut options = Options { endpoints, ..Options::default() };
        self.apply(&mut options).map_err(|failure| failure.message)?;
        Ok(options)
    }

    /// Takes the user and the password that no flag gives from etcdctl's variables, for a command
    /// outside `corestone ctl`.
    pub(crate) fn read_login_variables(&mut self) {
        let variable = |name| std::env::var(name).unwrap_or_default();
        if self.password.is_empty() && !self.user.contains(':') {
            self.password = variable("ETCDCTL_PASSWORD");
        }
        if self.user.is_empty() {
            self.user = variable("ETCDCTL_USER");
        }
    }

    /// Adds the credentials and TLS configuration to `options`, whose endpoints must already be
    /// set.
    pub(crate) fn apply(&self, options: &mut Options) -> Result<(), Failure> {
        options.credentials = self.credentials(|| password::from_terminal("Password: "))?;
        self.apply_tls(options)
    }

    /// Like [`SecurityArguments::apply`], without the credentials.
    pub(crate) fn apply_tls(&self, options: &mut Options) -> Result<(), Failure> {
        if self.cert.is_some() != self.key.is_some() {
            let message = "--cert and --key must both be present or both absent";
            return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
        }
        let key_files = self.key_files();
        if self.cacert.is_some() || key_files.is_some() || self.insecure_skip_tls_verify {
            let authorities = self.cacert.as_deref();
            let config =
                client_config(authorities, key_files.as_ref(), self.insecure_skip_tls_verify);
            options.tls = Some(config.map_err(unusable)?);
        }
        enable_tls_for_https(options)
    }

    /// The TLS files in use, for a command that runs long enough to see them expire.
    pub(crate) fn files(&self) -> ClientFiles {
        let authorities = self.cacert.as_deref().filter(|_| !self.insecure_skip_tls_verify);
        ClientFiles::new(authorities, self.key_files().as_ref())
    }

    fn key_files(&self) -> Option<KeyFiles> {
        Some(KeyFiles { certificates: self.cert.clone()?, key: self.key.clone()? })
    }

    fn credentials(
        &self,
        prompt: impl FnOnce() -> io::Result<String>,
    ) -> Result<Option<Credentials>, Failure> {
        let (name, password) = match self.user.split_once(':') {
            _ if self.user.is_empty() => return Ok(None),
            _ if !self.password.is_empty() => (&self.user[..], self.password.clone()),
            Some((name, password)) => (name, password.to_owned()),
            None => {
                let failed =
                    |error| Failure::new(EXIT_ERROR, format!("cannot read the password: {error}"));
                (&self.user[..], prompt().map_err(failed)?)
            }
        };
        Ok(Some(Credentials { name: name.to_owned(), password }))
    }
}

/// Enables TLS with the system's CAs if an endpoint is https or unixs and no TLS flag was given.
pub(crate) fn enable_tls_for_https(options: &mut Options) -> Result<(), Failure> {
    let is_secure = |url: &String| url.parse().is_ok_and(|it: Endpoint| it.uses_tls(false));
    let uses_tls = options.endpoints.iter().any(is_secure);
    if uses_tls { enable_tls(options) } else { Ok(()) }
}

/// Enables TLS with the system's CAs, unless a TLS flag was given.
pub(crate) fn enable_tls(options: &mut Options) -> Result<(), Failure> {
    if options.tls.is_none() {
        options.tls = Some(client_config(None, None, false).map_err(unusable)?);
    }
    Ok(())
}

fn unusable(error: ConfigError) -> Failure {
    Failure::new(EXIT_BAD_ARGUMENTS, error.to_string())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Words {
        #[command(flatten)]
        security: SecurityArguments,
    }

    #[test]
    fn a_password_comes_from_where_etcdctl_takes_it() {
        for (words, name, password) in [
            (&["--user=ann:a:b"][..], "ann", "a:b"),
            (&["--user=ann:x", "--password=y"], "ann:x", "y"),
            (&["--user=ann"], "ann", "typed"),
        ] {
            let words = Words::try_parse_from([&["ctl"], words].concat()).unwrap();
            let credentials = words.security.credentials(|| Ok("typed".to_owned())).unwrap();
            let wanted = Credentials { name: name.to_owned(), password: password.to_owned() };
            assert_eq!(credentials, Some(wanted));
        }
        let words = Words::try_parse_from(["ctl", "--password=y"]).unwrap();
        assert_eq!(words.security.credentials(|| unreachable!()).unwrap(), None);
    }
}
