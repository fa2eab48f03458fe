//! Turns a backup's users and roles into records, and compares those of two shards.
//!
//! Invariant: shards are merged only if they grant the same access, because a union would widen it.

use std::collections::BTreeSet;
use std::fmt;

use api::{Access, AuthChange};
use engine::command::import::{Batch, Record, begin_batch};
use member::base::safe_text::Quoted;
use member::restore::SnapshotError;
use member::restore::accounts::Accounts;
use member::restore::file::BackupFile;

/// Something that a shard has. Password hashes are none, because equal passwords have different salts.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rule<'a> {
    Authentication,
    User(&'a str),
    Password(&'a str),
    Role(&'a str),
    Grant { user: &'a str, role: &'a str },
    Permission { role: &'a str, access: Access, key: &'a [u8], range_end: &'a [u8] },
}

pub(super) fn records<'a>(
    accounts: &'a Accounts,
    file: &'a BackupFile,
    warnings: &mut Vec<String>,
) -> Result<Vec<Record<'a>>, SnapshotError> {
    let mut records = Vec::new();
    for (subject, change) in accounts.changes(file, warnings)? {
        let mut alone = begin_batch(0, 0);
        Record::Account(change).encode(&mut alone);
        Batch::decode(&alone).map_err(|_| subject.refuse_size())?;
        records.push(Record::Account(change));
    }
    Ok(records)
}

/// Compares shard 0 with the shard `other`.
pub(super) fn check_same_access(
    [first, second]: [(&Accounts, &BackupFile); 2],
    other: usize,
) -> Result<(), SnapshotError> {
    let (first, second) = (rules_of(first)?, rules_of(second)?);
    let Some(rule) = first.symmetric_difference(&second).next() else { return Ok(()) };
    let (with, without) = if first.contains(rule) { (0, other) } else { (other, 0) };
    Err(SnapshotError::Usage(format!(
        "the backup's shards cannot be merged, because shard {with} has {rule} and shard {without} \
         does not; give all shards the same users and roles and save them again, or leave out --shards"
    )))
}

fn rules_of<'a>(
    (accounts, file): (&'a Accounts, &'a BackupFile),
) -> Result<BTreeSet<Rule<'a>>, SnapshotError> {
    let mut rules = BTreeSet::from_iter(accounts.is_enabled().then_some(Rule::Authentication));
    for (_, change) in accounts.changes(file, &mut Vec::new())? {
        let rule = match change {
            AuthChange::UserAdd { name, password_hash } => {
                rules.extend((!password_hash.is_empty()).then_some(Rule::Password(name)));
                Rule::User(name)
            }
            AuthChange::RoleAdd { role } => Rule::Role(role),
            AuthChange::UserGrantRole { name, role } => Rule::Grant { user: name, role },
            AuthChange::RoleGrantPermission { role, access, key, range_end } => {
                Rule::Permission { role, access, key, range_end }
            }
            _ => unreachable!("a backup only adds users, roles and permissions"),
        };
        rules.insert(rule);
    }
    Ok(rules)
}

impl fmt::Display for Rule<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = |name| Quoted(str::as_bytes(name));
        match *self {
            Rule::Authentication => write!(f, "authentication on"),
            Rule::User(user) => write!(f, "the user {}", quoted(user)),
            Rule::Password(user) => write!(f, "a password for the user {}", quoted(user)),
            Rule::Role(role) => write!(f, "the role {}", quoted(role)),
            Rule::Grant { user, role } => {
                write!(f, "the role {} for the user {}", quoted(role), quoted(user))
            }
            Rule::Permission { role, access, key, range_end } => {
                let access = format!("{access:?}").to_lowercase();
                write!(
                    f,
                    "a {access} permission of the role {} for {}",
                    quoted(role),
                    Quoted(key)
                )?;
                if range_end.is_empty() {
                    Ok(())
                } else {
                    write!(f, " up to {}", Quoted(range_end))
                }
            }
        }
    }
}
