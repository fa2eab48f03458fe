//! Reads the credentials that the operator gives a keyspace's root.
//!
//! Invariant: the password is hashed here, so it reaches no member.

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use api::policy::{LOCKED_HASH, Root};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use member::base::input::read_password;

use super::password;
use super::terminal::warn;

/// Why a restore asks for a password.
pub(crate) const INHERITED: &str = "the backup has no password for root, because its keyspace inherited that from the cluster or \
     a salvage lost it";
/// The default of the members' `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;
/// bcrypt ignores further bytes.
const PASSWORD_SIZE_BYTES_MAX: usize = 72;

#[derive(Clone, Debug, Args)]
pub(crate) struct RootArguments {
    /// Give the keyspace's root the password in this file, and turn authentication on
    #[arg(long, value_name = "FILE")]
    pub root_password_file: Option<PathBuf>,
    /// Give the role root to the client certificate with this common name, and turn authentication on
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub root_cn: Option<String>,
}

impl RootArguments {
    /// The credentials that the flags give. Without any, asks for a password if there is a `reason`
    /// and a terminal. The hash has a random salt unless one is given.
    pub(crate) fn read_or_ask(
        &self,
        reason: Option<&str>,
        salt: Option<[u8; 16]>,
    ) -> Result<Option<Root>, String> {
        let has_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
        let password_hash = match (&self.root_password_file, &self.root_cn, reason) {
            (Some(path), ..) => {
                let (text, warning) = read_password(path)
                    .map_err(|error| format!("cannot read --root-password-file: {error}"))?;
                if let Some(warning) = warning {
                    warn(&format!("the password in --root-password-file {warning}"));
                }
                hash(&text, salt)?
            }
            (None, Some(_), _) => LOCKED_HASH.to_owned(),
            (None, None, Some(reason)) if has_terminal => hash(&ask(reason)?, salt)?,
            (None, None, _) => return Ok(None),
        };
        Ok(Some(Root { password_hash, common_name: self.root_cn.clone().unwrap_or_default() }))
    }
}

fn ask(reason: &str) -> Result<String, String> {
    let read = |prompt: &str| {
        password::from_stdin(prompt).map_err(|error| format!("cannot read the password: {error}"))
    };
    let password = read(&format!("Note: {reason}.\nNew password of root: "))?;
    match read("Type it again: ")? == password {
        true => Ok(password),
        false => Err("the passwords differ; nothing was changed".to_owned()),
    }
}

fn hash(password: &str, salt: Option<[u8; 16]>) -> Result<String, String> {
    if !(1..=PASSWORD_SIZE_BYTES_MAX).contains(&password.len()) {
        return Err(format!("root's password must have 1 to {PASSWORD_SIZE_BYTES_MAX} bytes"));
    }
    let hash = match salt {
        Some(salt) => bcrypt::hash_with_salt(password, BCRYPT_COST, salt).map(|it| it.to_string()),
        None => bcrypt::hash(password, BCRYPT_COST),
    };
    hash.map_err(|error| format!("cannot hash root's password: {error}"))
}
