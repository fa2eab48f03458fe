//! Turns the choice of copies into the steps of a recovery.
//!
//! A fixed keyspace has files of its own, which are copied to the base before it is forced. A created
//! keyspace shares its WAL, so it is salvaged, and then dropped and restored on the forced member.
//!
//! Invariants:
//! - Everything is saved before any member's files change.
//! - A keyspace is dropped only if all its shards have been saved.

use std::collections::BTreeMap;

use serde::Serialize;

use super::choice::{Choice, Row};
use super::report::{Kind, Replica, Report, State};

/// The directory, below the operator's current one, that collects the chosen copies.
const SAVED: &str = "recovered";
/// The same for the base's files that are replaced.
const REPLACED: &str = "replaced";

type Command = Vec<String>;

#[derive(Debug, Serialize)]
pub(super) struct Step {
    action: Action,
    /// The member on whose host the step is done.
    pub member: String,
    pub description: String,
    pub commands: Vec<Command>,
}

/// docs/reference/recovery.md says what a program does for each.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Run,
    Transfer,
    Force,
    Rebuild,
    Ctl,
}

/// The commands of each phase.
#[derive(Default)]
struct Commands {
    /// By the name of the member that has the copy.
    save: BTreeMap<String, Vec<Command>>,
    replace: Vec<Command>,
    restore: Vec<Command>,
}

pub(super) fn plan(choice: &Choice<'_>) -> Vec<Step> {
    let mut commands = Commands::default();
    let rows: Vec<_> = choice.rows.iter().filter(|row| !row.is_dropped).collect();
    let is_listed = |row: &Row<'_>| choice.base.copy_of(row.group).is_some();
    let key = |row: &Row<'_>| (row.group.keyspace.clone(), row.group.kind, is_listed(row));
    for shards in rows.chunk_by(|a, b| key(a) == key(b)) {
        commands.keep(choice, shards);
    }
    let (base, mut steps) = (&choice.base.name, Vec::new());
    let mut add = |action, member: &str, description: &str, commands| {
        let (member, description) = (member.to_owned(), description.to_owned());
        steps.push(Step { action, member, description, commands });
    };
    for (member, save) in commands.save {
        add(Action::Run, &member, "save the copies to keep", save);
        if member != *base {
            let text = format!("copy the directory {SAVED} to the host of {base}, merging the two");
            add(Action::Transfer, &member, &text, Vec::new());
        }
    }
    if !commands.replace.is_empty() {
        add(Action::Run, base, "replace the files of fixed keyspaces", commands.replace);
    }
    if choice.is_rebuilt {
        let text = "make a new data directory, with the member's --initial-advertise-peer-urls \
                    added to the command. Start the member there, without the old --wal-dir";
        let (file, data) = (format!("{SAVED}/default.db"), format!("{}.new", choice.base.data_dir));
        let restore = "corestone snapshot restore";
        let restore = command(restore, &[&file, "--name", base, "--data-dir", &data]);
        add(Action::Rebuild, base, text, vec![restore]);
    } else {
        add(Action::Force, base, &describe_force(choice), Vec::new());
    }
    if !commands.restore.is_empty() {
        let text = "restore these keyspaces before clients return. Add --endpoints to the commands, \
                    and --user root if authentication is on";
        add(Action::Ctl, base, text, commands.restore);
    }
    steps
}

fn describe_force(choice: &Choice<'_>) -> String {
    let mut text = "start the member with --force-new-cluster".to_owned();
    for row in choice.rows.iter().filter(|row| row.group.kind == Kind::Fixed) {
        let rule = if row.kept.is_some() { "must" } else { "must not" };
        text += &format!(". --listen-keyspace-urls {rule} name {}", row.group.keyspace);
    }
    text
}

impl Commands {
    /// Adds the commands for one keyspace.
    fn keep(&mut self, choice: &Choice<'_>, shards: &[&Row<'_>]) {
        let is_in_place =
            |it: (&Report, &Replica)| choice.is_base(it.0) && it.1.state == State::Intact;
        let Replica { keyspace, kind, flags, .. } = shards[0].group;
        if !choice.is_rebuilt {
            if shards.iter().filter_map(|row| row.kept).all(is_in_place) {
                return;
            }
            if let (Kind::Fixed, Some((holder, copy))) = (kind, shards[0].kept) {
                return self.copy_files(holder, copy, choice.base);
            }
        }
        let is_sharded = 1 < shards.len();
        let backup = format!("{SAVED}/{keyspace}{}", if is_sharded { "" } else { ".db" });
        for (shard, row) in shards.iter().enumerate() {
            let Some((holder, copy)) = row.kept else { continue };
            let (directory, file) = match is_sharded {
                true => (backup.as_str(), format!("{backup}/shard-{shard}.db")),
                false => (SAVED, backup.clone()),
            };
            let mut words = vec![copy.name.as_str(), &holder.data_dir, &file];
            words.extend(holder.wal_dir.iter().flat_map(|wal| ["--wal-dir", wal.as_str()]));
            self.save(holder, directory, command("corestone snapshot salvage --keyspace", &words));
        }
        if *kind != Kind::Default && shards.iter().all(|row| row.kept.is_some()) {
            if !choice.is_rebuilt {
                self.restore.push(command("corestone ctl keyspace drop --yes", &[keyspace]));
            }
            let restore = command("corestone ctl keyspace restore", &[keyspace, &backup]);
            self.restore.push([restore, flags.clone()].concat());
        }
    }

    fn copy_files(&mut self, holder: &Report, copy: &Replica, base: &Report) {
        for file in base.copy_of(copy).iter().flat_map(|old| &old.files) {
            make_directory(&mut self.replace, REPLACED);
            self.replace.push(command("mv", &[file, REPLACED]));
        }
        let directory = format!("{SAVED}/{}", copy.keyspace);
        for file in &copy.files {
            self.save(holder, &directory, command("cp -a", &[file, &directory]));
            let name = file.rsplit('/').next().unwrap_or(file);
            let wal_dir = base.wal_dir.as_ref().filter(|_| !name.contains(".pages"));
            let target = wal_dir.unwrap_or(&base.data_dir);
            self.replace.push(command("cp -a", &[&format!("{directory}/{name}"), target]));
        }
    }

    fn save(&mut self, holder: &Report, directory: &str, command: Command) {
        let commands = self.save.entry(holder.name.clone()).or_default();
        make_directory(commands, SAVED);
        make_directory(commands, directory);
        commands.push(command);
    }
}

fn make_directory(commands: &mut Vec<Command>, path: &str) {
    let make = command("mkdir -p -m 700", &[path]);
    if !commands.contains(&make) {
        commands.push(make);
    }
}

fn command(words: &str, arguments: &[&str]) -> Command {
    words.split(' ').chain(arguments.iter().copied()).map(str::to_owned).collect()
}
