//! The `corestone ctl keyspace` commands, which create, restore, list, update and drop keyspaces.
//!
//! Invariant: nothing is dropped unless `--yes` was given, or its name was typed at a terminal.

use std::io::{self, BufRead, IsTerminal, Write};
use std::path::PathBuf;

use api::keyspace::SettingsChange;
use api::policy::Root;
use clap::{Args, Subcommand, ValueEnum};
use corestone_client::{KeyspaceOptions, ResponseHeader, Retention};
use member::config::{duration, parse_size};
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::configure_request::Switch;
use net::etcd::proto::corestonepb::{ConfigureRequest, Creation, UpdateRequest, update_request};

use super::admin::client::AdminClient;
use super::admin::others::Others;
use super::admin::refuse;
use super::connection::{connect, without_keyspace};
use super::invocation::Invocation;
use super::options::CtlOptions;
use super::policy::PolicyArguments;
use super::printer::Format::{Json, Simple};
use super::printer::{Output, Printer};
use super::restore::Restore;
use super::{capacity, keyspace_list, keyspace_status, restore, root};
use crate::common::bump::BumpArguments;
use crate::common::failure::{EXIT_ERROR, Failure};
use crate::common::root_password::RootArguments;
use crate::common::saved_settings::SavedSettings;
use crate::common::size::human_size;
use crate::common::terminal::{note, warn};

/// A quota outside these bounds probably has a missing or wrong unit.
const QUOTA_BYTES_LOW: i64 = 100_000;
const QUOTA_BYTES_HIGH: i64 = 1_000_000_000_000_000;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum KeyspaceCommand {
    /// Create a keyspace, and wait until it serves
    Create {
        /// The new keyspace's name
        name: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// Create a keyspace from a backup, with any number of shards, or every keyspace from a backup of all
    #[command(
        override_usage = "corestone ctl keyspace restore [OPTIONS] <NAME> <FILE|DIR>\n       \
                                corestone ctl keyspace restore [OPTIONS] --all <DIR>"
    )]
    Restore {
        /// The new keyspace's name
        #[arg(required_unless_present = "all")]
        name: Option<String>,
        /// A backup of corestone or etcd, or the directory of one keyspace's backup
        #[arg(value_name = "FILE|DIR", required_unless_present = "all")]
        source: Option<PathBuf>,
        /// Restore every keyspace that `snapshot save --all` has saved in this directory, with its settings. The
        /// members must come from `corestone snapshot restore DIR`, which restores the default keyspace
        #[arg(long, value_name = "DIR", conflicts_with = "name")]
        all: Option<PathBuf>,
        #[command(flatten)]
        bump: BumpArguments,
        #[command(flatten)]
        checks: restore::Checks,
        #[command(flatten)]
        settings: Settings,
    },
    /// Print each keyspace's name and settings
    List,
    /// Change a keyspace's quota, retention, limits or state while it runs
    Update {
        /// The keyspace's name
        name: String,
        #[command(flatten)]
        limits: Limits,
        #[command(flatten)]
        policy: PolicyArguments,
        #[command(flatten)]
        root: RootArguments,
    },
    /// Print a keyspace's cores and limits, and their use at one member
    Status {
        /// The keyspace's name
        name: String,
    },
    /// Give a keyspace's root new credentials, and turn authentication on there
    ResetRoot {
        /// The keyspace's name
        name: String,
        #[command(flatten)]
        root: RootArguments,
    },
    /// Delete a keyspace with all its keys, leases and users; this cannot be undone
    Drop {
        /// The keyspace's name
        name: String,
        /// Do not ask for confirmation; required without a terminal
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

/// The settings of a new keyspace. The flags have the meaning of the member's flags.
#[derive(Clone, Debug, Args)]
pub(super) struct Settings {
    /// Spread the keys over this many Raft groups, up to 256; etcd's clients cannot use more than
    /// one [default: 1, or as many as the backup has]
    #[arg(long)]
    pub shards: Option<u16>,
    #[command(flatten)]
    limits: Limits,
    #[command(flatten)]
    pub policy: PolicyArguments,
    #[command(flatten)]
    pub root: RootArguments,
}

/// The settings that can be changed later. A new keyspace has the members' unless it is given its own.
#[derive(Clone, Debug, Args)]
pub(super) struct Limits {
    /// Storage quota of each shard, such as 8GiB; 0 means the members' setting, and a negative value
    /// none
    #[arg(long, allow_negative_numbers = true, value_name = "SIZE", value_parser = parse_size)]
    quota_backend_bytes: Option<i64>,
    /// Whether the retention is a time or a number of revisions [default: periodic]
    #[arg(long, requires = "auto_compaction_retention", value_name = "MODE")]
    auto_compaction_mode: Option<CompactionMode>,
    /// History to keep: hours or a duration such as 10m, or revisions; 0 keeps all of it, and
    /// `inherited` means the members' setting
    #[arg(long, value_name = "AMOUNT")]
    auto_compaction_retention: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum CompactionMode {
    Periodic,
    Revision,
}

impl Settings {
    /// The options that the flags give, or else a backup.
    pub(super) fn options(
        &self,
        saved: Option<&SavedSettings>,
    ) -> Result<KeyspaceOptions, Failure> {
        let SettingsChange { quota_bytes, retention } = self.limits.change()?;
        Ok(KeyspaceOptions {
            shards: self.shards.unwrap_or(1),
            quota_bytes: quota_bytes.or(saved.map(|it| it.quota_bytes)).unwrap_or_default(),
            retention: retention.or(saved.map(|it| it.retention)).unwrap_or_default(),
            is_restored: false,
        })
    }

    /// The requests that give the keyspace `name` a backup's policy, except where the flags say otherwise.
    pub(super) fn requests_over(&self, saved: &SavedSettings, name: &str) -> Vec<ConfigureRequest> {
        let mut requests = saved.requests(name);
        let given = ConfigureRequest { open: Switch::Unchanged.into(), ..self.policy.request() };
        if given != ConfigureRequest::default() {
            let settings = Some(update_request(name, SettingsChange::default()));
            requests.push(ConfigureRequest { settings, ..given });
        }
        requests
    }

    fn is_any_given(&self) -> Result<bool, Failure> {
        Ok(self.shards.is_some()
            || self.limits.change()? != SettingsChange::default()
            || self.policy.request() != ConfigureRequest::default()
            || self.root.root_password_file.is_some()
            || self.root.root_cn.is_some())
    }

    /// Creates the keyspace. An error comes with whether it may exist nevertheless.
    pub(super) async fn create(
        &self,
        name: &str,
        shape: KeyspaceOptions,
        (root, is_open): (Option<Root>, bool),
        options: &CtlOptions,
    ) -> Result<ResponseHeader, (Failure, bool)> {
        let (certain, uncertain) = (|failure| (failure, false), |failure| (failure, true));
        let (cluster, mut request) =
            (connect(options.clone()).map_err(certain)?, self.policy.request());
        request.set_open(if is_open { Switch::On } else { Switch::Unchanged });
        if root.is_none() && request == ConfigureRequest::default() {
            let created = cluster.keyspace_create(name, shape).await;
            return created.map(|it| it.header).map_err(|error| {
                let may_exist = error.is_outcome_unknown();
                (error.into(), may_exist)
            });
        }
        let (shards, root) = (shape.shards.into(), root.map(root::credentials));
        let quota_bytes = Some(shape.quota_bytes).filter(|bytes| *bytes != 0);
        let retention = Some(shape.retention).filter(|it| *it != Retention::Inherited);
        request.settings = Some(update_request(name, SettingsChange { quota_bytes, retention }));
        request.creation = Some(Creation { shards, is_restored: shape.is_restored, root });
        let header = cluster.keyspace_list().await.map_err(|error| certain(error.into()))?.header;
        let mut client = AdminClient::connect(options).await.map_err(certain)?;
        client.call::<()>(Method::KeyspacesConfigure, request).await.map_err(uncertain)?;
        // A shard responds once it serves.
        let shards = keyspace_status::fetch(&mut client, name).await.map_err(|failure| {
            let context = format!("the keyspace {name} was created, but does not serve yet");
            uncertain(failure.with_code(EXIT_ERROR).reworded(|why| format!("{context}: {why}")))
        })?;
        if is_open {
            keyspace_status::check_mark(&shards).map_err(uncertain)?;
        }
        Ok(header)
    }
}

impl Limits {
    fn warn_of_absurd_quota(&self) {
        match self.quota_backend_bytes {
            Some(bytes @ 1..QUOTA_BYTES_LOW) => warn(&format!(
                "--quota-backend-bytes is only {bytes} bytes, so the keyspace will soon refuse writes; \
                 give a size with a unit, such as 8GiB"
            )),
            Some(bytes @ QUOTA_BYTES_HIGH..) => warn(&format!(
                "--quota-backend-bytes is {}, so the disk will fill first; check the unit, or give -1 \
                 for no quota",
                human_size(bytes)
            )),
            _ => {}
        }
    }

    fn change(&self) -> Result<SettingsChange, Failure> {
        let retention = self.auto_compaction_retention.is_some().then_some(self.retention()?);
        Ok(SettingsChange { quota_bytes: self.quota_backend_bytes, retention })
    }

    fn retention(&self) -> Result<Retention, Failure> {
        let text = self.auto_compaction_retention.as_ref().filter(|text| *text != "inherited");
        let Some(text) = text else { return Ok(Retention::Inherited) };
        let count: Option<u64> = text.parse().ok();
        let (retention, expected) = if self.auto_compaction_mode == Some(CompactionMode::Revision) {
            (count.map(Retention::Revisions), "a number of revisions")
        } else {
            let seconds = match count {
                Some(hours) => hours.checked_mul(3600),
                None => duration::parse_ns(text)
                    .and_then(|ns| u64::try_from(ns).ok())
                    .map(|ns| ns.div_ceil(1_000_000_000)),
            };
            (seconds.map(Retention::Seconds), "a number of hours, or a duration such as 10m")
        };
        match retention {
            Some(Retention::Seconds(0) | Retention::Revisions(0)) => Ok(Retention::Unlimited),
            Some(retention) => Ok(retention),
            None => {
                let message = format!("--auto-compaction-retention needs {expected}, not {text:?}");
                Err(refuse(message))
            }
        }
    }
}

fn update_request(name: &str, change: SettingsChange) -> UpdateRequest {
    use update_request::Retention as Mode;
    let (mode, retention_amount) = match change.retention {
        None => (Mode::Unchanged, 0),
        Some(Retention::Inherited) => (Mode::Inherited, 0),
        Some(Retention::Unlimited) => (Mode::Unlimited, 0),
        Some(Retention::Seconds(seconds)) => (Mode::Seconds, seconds),
        Some(Retention::Revisions(count)) => (Mode::Revisions, count),
    };
    UpdateRequest {
        name: name.to_owned(),
        changes_quota: change.quota_bytes.is_some(),
        quota_bytes: change.quota_bytes.unwrap_or(0),
        retention: mode.into(),
        retention_amount,
    }
}

pub(super) async fn run(command: KeyspaceCommand, ctl: &Invocation) -> Result<(), Failure> {
    match command {
        KeyspaceCommand::Create { name, settings } => {
            let (options, printer) = start(ctl, CHANGE).await?;
            settings.limits.warn_of_absurd_quota();
            capacity::check(&name, settings.shards.unwrap_or(1), &options).await?;
            let root = settings.root.read_or_ask(None, None).map_err(refuse)?;
            let access = (root, settings.policy.open == Some(true));
            let created = settings.create(&name, settings.options(None)?, access, &options).await;
            printer.show_at(created.map_err(|(failure, _)| failure)?, &(name, "created"), None)
        }
        KeyspaceCommand::Restore { name, source, all, bump, checks, settings } => {
            let (options, printer) = &start(ctl, CHANGE).await?;
            settings.limits.warn_of_absurd_quota();
            let raise = bump.raise().map_err(|error| refuse(error.to_string()))?;
            let restore =
                Restore { raise, checks, settings: &settings, options, keeps_root: false };
            let result = if checks.check_only { "can be restored" } else { "restored" };
            let show =
                |header, name: &str| printer.show_at(header, &(name.to_owned(), result), None);
            match (all, name.zip(source)) {
                (Some(_), _) if settings.is_any_given()? => Err(refuse(
                    "with --all, the settings come from the backup; to give others, restore that keyspace \
                     alone from DIR/NAME",
                )),
                (Some(directory), _) => restore::all::run(&directory, restore, show).await,
                (None, Some((name, source))) => show(restore.run(&name, &source).await?, &name),
                (None, None) => unreachable!("without --all, both are required"),
            }
        }
        KeyspaceCommand::List => {
            let (options, printer) = start(ctl, keyspace_list::OUTPUT).await?;
            keyspace_list::run(&options, &printer).await
        }
        KeyspaceCommand::Status { name } => {
            let (options, printer) = start(ctl, keyspace_status::OUTPUT).await?;
            let shards =
                keyspace_status::fetch(&mut AdminClient::connect(&options).await?, &name).await?;
            keyspace_status::show(&name, shards, &printer)
        }
        KeyspaceCommand::ResetRoot { name, root } => {
            let (options, printer) = start(ctl, CHANGE).await?;
            let reason = "root needs new credentials";
            let root = root.read_or_ask(Some(reason), None).map_err(refuse)?;
            let missing = || refuse(format!("{reason}; give --root-password-file or --root-cn"));
            let root = root.ok_or_else(missing)?;
            root::reset(&mut AdminClient::connect(&options).await?, &name, root).await?;
            printer.show(&(name, "has a new root"))
        }
        KeyspaceCommand::Update { name, limits, policy, root } => {
            let (options, printer) = start(ctl, CHANGE).await?;
            limits.warn_of_absurd_quota();
            let root = root.read_or_ask(None, None).map_err(refuse)?;
            update(update_request(&name, limits.change()?), &policy, root, &options).await?;
            printer.show(&(name, "updated"))
        }
        KeyspaceCommand::Drop { name, yes } => {
            let (options, printer) = start(ctl, CHANGE).await?;
            if !yes {
                let terminal = Some(io::stdin()).filter(IsTerminal::is_terminal);
                confirm_drop(&name, terminal.map(|stdin| stdin.lock()), io::stderr())?;
            }
            let dropped = connect(options)?.keyspace_drop(&name).await?;
            printer.show_at(dropped.header, &(name, "dropped"), None)
        }
    }
}

/// The default keyspace serves all these commands.
async fn start<T>(
    ctl: &Invocation,
    output: &Output<T>,
) -> Result<(CtlOptions, Printer<T>), Failure> {
    ctl.start(output).await.map(|(options, printer)| (without_keyspace(&options), printer))
}

async fn update(
    settings: UpdateRequest,
    policy: &PolicyArguments,
    root: Option<Root>,
    options: &CtlOptions,
) -> Result<(), Failure> {
    let (name, request) = (settings.name.clone(), policy.request());
    let has_policy = request != ConfigureRequest::default();
    let has_settings = settings != UpdateRequest { name: name.clone(), ..UpdateRequest::default() };
    if !has_policy && !has_settings && root.is_none() {
        return Err(refuse("give at least one setting to change; see --help"));
    }
    if settings.changes_quota {
        restore::check_new_quota(&name, settings.quota_bytes, options).await?;
    }
    let mut client = AdminClient::connect(options).await?;
    if let Some(root) = root {
        root::reset(&mut client, &name, root).await?;
    } else if policy.require_auth == Some(true)
        && keyspace_status::fetch(&mut client, &name).await?.iter().any(|it| !it.is_auth_enabled)
    {
        let advice = "add --root-password-file or --root-cn to turn it on";
        return Err(Failure::new(EXIT_ERROR, format!("authentication is off in {name}; {advice}")));
    }
    if has_policy {
        let request = ConfigureRequest { settings: Some(settings), ..request };
        client.call::<()>(Method::KeyspacesConfigure, request).await?;
    } else if has_settings {
        client.call::<()>(Method::KeyspacesUpdate, settings).await?;
    }
    if policy.open == Some(true) {
        let shards = keyspace_status::fetch(&mut client, &name).await?;
        keyspace_status::check_mark(&shards)?;
        if shards.iter().any(|shard| shard.is_auth_enabled) {
            note("the keyspace keeps its own authentication until its root runs `auth disable`");
        }
    }
    let groups = Others::fetch(&mut client).await.visible();
    if groups.iter().any(|group| group.keyspace == name && !group.alarms.is_empty()) {
        note("the keyspace has an alarm; if that stays, run `corestone ctl alarm disarm`");
    }
    Ok(())
}

fn confirm_drop(
    name: &str,
    terminal: Option<impl BufRead>,
    mut prompts: impl Write,
) -> Result<(), Failure> {
    let warning = format!("dropping the keyspace {name:?} deletes all its data for good");
    let Some(mut terminal) = terminal else {
        return Err(refuse(format!("{warning}; confirm with --yes")));
    };
    write!(prompts, "Warning: {warning}.\nType its name to confirm: ")?;
    let mut line = String::new();
    terminal.read_line(&mut line)?;
    if line.trim() != name {
        return Err(Failure::new(EXIT_ERROR, "that is not its name; nothing was dropped"));
    }
    Ok(())
}

/// A keyspace's name, and what was done to it.
const CHANGE: &Output<(String, &str)> = &[
    (Simple, |out, (name, done)| out.line(format!("Keyspace {name} {done}"))),
    (Json, |out, (name, _)| {
        out.json_header();
        out.json_member("name", name);
    }),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::failure::EXIT_BAD_ARGUMENTS;

    #[test]
    fn a_drop_needs_the_name_from_a_terminal() {
        let code = |typed: Option<&str>| {
            confirm_drop("jobs", typed.map(str::as_bytes), io::sink()).map_err(|it| it.code)
        };
        assert_eq!(code(Some("jobs\n")), Ok(()));
        for typed in ["", "y\n", "job\n"] {
            assert_eq!(code(Some(typed)), Err(EXIT_ERROR));
        }
        assert_eq!(code(None), Err(EXIT_BAD_ARGUMENTS));
    }

    #[test]
    fn retention_is_read_as_the_member_reads_it() {
        let retention = |auto_compaction_mode, text: &str| {
            let auto_compaction_retention = Some(text.to_owned());
            Limits { quota_backend_bytes: None, auto_compaction_mode, auto_compaction_retention }
                .retention()
                .ok()
        };
        let revision = Some(CompactionMode::Revision);
        assert_eq!(retention(None, "2"), Some(Retention::Seconds(7200)));
        assert_eq!(retention(None, "1m500ms"), Some(Retention::Seconds(61)));
        assert_eq!(retention(None, "0"), Some(Retention::Unlimited));
        assert_eq!(retention(revision, "2"), Some(Retention::Revisions(2)));
        assert_eq!([retention(revision, "5m"), retention(None, "-1s")], [None, None]);
    }
}
