//! `corestone backup restore`: rebuilds the chosen moment as a backup file, and either
//! saves that file or restores a member from it as `corestone snapshot restore` does.
//!
//! Invariants:
//! - The members of one cluster are never restored to a state that may change as the archive grows,
//!   because their stores must be identical.
//! - No TTL is guessed, and the command names whatever the archive has and its result lacks.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use api::revision::Raise;
use clap::{ArgGroup, Args};
use engine::limits::LEASE_TTL_S_MAX;
use member::config::duration;
use member::restore::SnapshotError;
use member::restore::file::BackupFile;
use tokio::runtime::Runtime;

use super::choice::{Choice, Request};
use super::cuts::{self, Alignment};
use super::error::{ArchiveError, failed};
use super::group::{Group, Selector};
use super::leases::Ttl;
use super::moment::{Moment, Target};
use super::rebuild::Rebuilt;
use super::series::{Series, parse_timeline};
use super::store::{Scratch, Store};
use super::time;
use super::whole::{self, Wanted};
use crate::common::bump::BumpArguments;
use crate::common::keyspace_variable;
use crate::common::label::{Label, LabelledFile};
use crate::common::saved_settings::SavedSettings;
use crate::common::shards::{Manifest, PartDirectory};
use crate::common::terminal::say;
use crate::common::whole_backup::WholeDirectory;
use crate::snapshot::{self, MemberArguments};

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("moment").required(true))]
pub(super) struct RestoreArguments {
    /// The archive: a directory, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "ARCHIVE")]
    from: String,
    /// Restore this revision
    #[arg(long, group = "moment", value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    to_revision: Option<i64>,
    /// Restore the newest revision that the backup knew of at this time, such as
    /// 2030-01-31T14:05:00Z
    #[arg(long, group = "moment", value_name = "TIME", value_parser = time::parse)]
    to_time: Option<i64>,
    /// Restore the newest moment in the archive
    #[arg(long, group = "moment")]
    latest: bool,
    /// The keyspace to restore, or NAME/SHARD for one of its shards [default: default]
    #[arg(long, value_name = "NAME")]
    keyspace: Option<Selector>,
    /// Restore every keyspace with its settings, into the directory --output.
    /// `corestone snapshot restore` and `corestone ctl keyspace restore --all` take that
    #[arg(long, requires = "output")]
    #[arg(conflicts_with_all = ["keyspace", "keyspace_id", "timeline", "to_revision", "base", "MemberArguments"])]
    all: bool,
    /// The keyspace's ID in hexadecimal, if the archive has several of that name
    #[arg(long, value_name = "ID", value_parser = |text: &str| u64::from_str_radix(text, 16))]
    keyspace_id: Option<u64>,
    /// The timeline, if the keyspace has had several histories [default: the newest for --latest,
    /// unless it began empty, or the only one that has the moment]
    #[arg(long, value_name = "NAME", value_parser = parse_timeline)]
    timeline: Option<u64>,
    /// Let --to-time use times that were recorded while the backup's clock may have been wrong
    #[arg(long, conflicts_with_all = ["to_revision", "latest"])]
    trust_clock: bool,
    /// Start from this base, if a file that the moment's own needs is missing or corrupt
    #[arg(long, value_name = "NUMBER")]
    base: Option<u64>,
    /// The TTL of the leases for which the archive has none, in seconds or such as 24h; without it,
    /// a restore that needs one is refused
    #[arg(long, value_name = "TTL", value_parser = parse_ttl)]
    unknown_ttl: Option<i64>,
    /// Write a backup file instead of a data directory; for a sharded keyspace, a directory.
    /// `corestone ctl keyspace restore` takes either
    #[arg(long, value_name = "PATH", conflicts_with = "MemberArguments")]
    output: Option<PathBuf>,
    #[command(flatten)]
    member: MemberArguments,
    #[command(flatten)]
    bump: BumpArguments,
}

/// Runs the command, and returns the line that describes the result.
pub(super) fn restore(
    arguments: &RestoreArguments,
    scratch: &Scratch,
    runtime: &Runtime,
) -> Result<String, ArchiveError> {
    let refused = |reason: &str| Err(ArchiveError::Refused(reason.to_owned()));
    let target = arguments.to_revision.map(Target::Revision);
    let at_time = |time_us| Target::Time { time_us, trusts_clock: arguments.trust_clock };
    let target = target.or(arguments.to_time.map(at_time)).unwrap_or(Target::Latest);
    if arguments.latest && arguments.member.has_other_members() {
        return refused(
            "with --latest, the members could be restored to different moments; give each the same \
             --to-revision or --to-time, or restore all from one file that --output has written",
        );
    }
    let raise = arguments.bump.raise().map_err(refusal)?;
    if let (Some(_), Some(raise)) = (&arguments.output, arguments.bump.named_raise()) {
        let reason = "--output writes the exact revision, and the restore of that file raises it";
        if raise != Raise::USUAL {
            return refused(&format!("{reason}; give --bump-revision to that restore"));
        }
        say(format_args!("Note: {reason}; etcdutl and release 0.2.4 need the flags for that"));
    }
    let store = Store::open(&arguments.from)?;
    let restorer = Restorer { arguments, store, scratch, runtime };
    match &arguments.output {
        Some(path) if arguments.all => restorer.save_all(target, path),
        _ => restorer.restore_one(target, raise),
    }
}

struct Restorer<'a> {
    arguments: &'a RestoreArguments,
    store: Store,
    scratch: &'a Scratch,
    runtime: &'a Runtime,
}

impl Restorer<'_> {
    fn restore_one(&self, target: Target, raise: Option<Raise>) -> Result<String, ArchiveError> {
        let &RestoreArguments { keyspace_id, timeline, base, ref output, .. } = self.arguments;
        let keyspace = &match &self.arguments.keyspace {
            Some(selector) => selector.clone(),
            None => {
                let name = keyspace_variable::fallback().map_err(ArchiveError::Refused)?;
                Selector { keyspace: name.to_owned(), shard: None }
            }
        };
        let request = Request { keyspace, keyspace_id, timeline, target, base };
        let choice = self.choose(&request)?;
        if output.is_none() || choice.groups[0].is_default() {
            self.runtime.block_on(name_others(&self.store, &choice.groups))?;
        }
        let rebuild_alone = |group: &Group| {
            let found =
                self.runtime.block_on(request.moment_in(&self.store, group, choice.timeline));
            let rebuilt = self.rebuild(&found?)?;
            name_settings(group, rebuilt.settings.as_ref());
            Ok::<_, ArchiveError>(rebuilt)
        };
        match (&choice.groups[..], output) {
            ([group], None) => {
                let open = || {
                    let opened = rebuild_alone(group).and_then(|it| as_backup(&it, self.scratch));
                    opened.map_err(|error| SnapshotError::Usage(error.with_remedy()))
                };
                snapshot::restore_member(&self.arguments.member, raise, open).map_err(refusal)
            }
            ([group], Some(path)) => {
                let revision = save(path, group, || rebuild_alone(group))?.revision;
                Ok(format!("saved keyspace {group} at revision {revision} in {}", path.display()))
            }
            (_, None) => Err(ArchiveError::Refused(
                "a sharded keyspace cannot be a member's data directory; give --output a directory, \
                 and load that with `corestone ctl keyspace restore`"
                    .to_owned(),
            )),
            (groups, Some(path)) => {
                self.save_directory(&request, &choice, path)?;
                let shards = groups.len();
                Ok(format!("saved the {shards} shards of keyspace {keyspace} in {}", path.display()))
            }
        }
    }

    /// Goes on after a keyspace that cannot be restored, and fails at the end.
    fn save_all(&self, target: Target, path: &Path) -> Result<String, ArchiveError> {
        self.runtime.block_on(self.store.expect_readable())?;
        let (wanted, absent) = self.runtime.block_on(whole::keyspaces_at(&self.store, target))?;
        let mut whole = WholeDirectory::create(path).map_err(unwritable(path))?;
        let mut failures = Vec::new();
        for &Wanted { ref group, target, timeline } in &wanted {
            let keyspace = &Selector { keyspace: group.keyspace.clone(), shard: None };
            let request =
                Request { keyspace, keyspace_id: Some(group.id), timeline, target, base: None };
            if timeline.is_some() {
                say(format_args!(
                    "Warning: the archive of keyspace {keyspace} ends before that moment, so it is restored at \
                     its end; drop it afterwards if it is not wanted"
                ));
            }
            let directory = whole.add(&group.keyspace);
            let saved =
                self.choose(&request).and_then(|it| self.save_directory(&request, &it, &directory));
            match saved {
                // Without its default keyspace, no cluster can be restored.
                Err(error) if group.is_default() => return Err(error),
                Err(error) => {
                    say(format_args!("Error: keyspace {keyspace}: {}", error.with_remedy()));
                    failures.push(group.keyspace.as_str());
                }
                Ok(()) => {}
            }
        }
        whole.commit().map_err(unwritable(path))?;
        if !absent.is_empty() {
            let names = absent.join(", ");
            say(format_args!(
                "Note: the backup did not follow {names} at that moment; --keyspace restores another"
            ));
        }
        if !failures.is_empty() {
            return Err(ArchiveError::Refused(format!(
                "{} has the other keyspaces, but lacks {}; restore each of those with --keyspace",
                path.display(),
                failures.join(", ")
            )));
        }
        let names = Vec::from_iter(wanted.iter().map(|it| it.group.keyspace.as_str()));
        Ok(format!("saved the keyspaces {} in {}", names.join(", "), path.display()))
    }

    fn choose(&self, request: &Request<'_>) -> Result<Choice, ArchiveError> {
        let choice = self.runtime.block_on(request.choose(&self.store, self.scratch))?;
        if choice.has_others && request.timeline.is_none() {
            say(format_args!(
                "Note: using timeline {} of keyspace {}; --timeline selects another",
                choice.timeline, request.keyspace
            ));
        }
        Ok(choice)
    }

    /// Writes all shards of a keyspace, at one moment if the archive has one, and their manifest.
    fn save_directory(
        &self,
        request: &Request<'_>,
        Choice { groups, timeline, .. }: &Choice,
        path: &Path,
    ) -> Result<(), ArchiveError> {
        let directory = PartDirectory::create(path).map_err(unwritable(path))?;
        let mut moments = Vec::new();
        // Shard 0 is read first, so the others have the revisions of all its cuts.
        for group in groups {
            moments.push(self.runtime.block_on(request.moment_in(
                &self.store,
                group,
                *timeline,
            ))?);
        }
        let Group { keyspace, shards, .. } = groups[0].clone();
        let mut manifest = Manifest { keyspace, shards, is_one_moment: true, settings: None };
        if 1 < shards {
            let alignment = self.runtime.block_on(cuts::align(&mut moments, request.target))?;
            describe(alignment, &manifest.keyspace);
            manifest.is_one_moment = matches!(alignment, Alignment::Cut(_));
        }
        for (group, moment) in groups.iter().zip(&moments) {
            let rebuilt = save(&directory.file_of(group.shard), group, || self.rebuild(moment))?;
            manifest.settings = manifest.settings.or(rebuilt.settings);
        }
        if manifest.settings.is_none() {
            name_settings(&groups[0], None);
        }
        directory.commit(&manifest).map_err(unwritable(path))
    }

    fn rebuild(&self, (series, moment): &(Series, Moment)) -> Result<Rebuilt, ArchiveError> {
        let mut rebuilt = self.runtime.block_on(Rebuilt::read(series, moment, self.scratch))?;
        settle_unknown_ttls(self.arguments, &mut rebuilt)?;
        for warning in &rebuilt.warnings {
            say(format_args!("Warning: keyspace {}: {warning}", series.group));
        }
        Ok(rebuilt)
    }
}

fn unwritable(path: &Path) -> impl Fn(io::Error) -> ArchiveError {
    move |error| failed(format_args!("cannot write {}", path.display()), error)
}

fn describe(alignment: Alignment, keyspace: &str) {
    let separate = "its shards are restored at separate moments, so a change that spans shards may \
                    be there in part";
    match alignment {
        Alignment::Cut(time_us) => say(format_args!(
            "Note: all shards of keyspace {keyspace} are restored as they were at {}",
            time::show(time_us)
        )),
        Alignment::Separate(None) => {
            say(format_args!("Warning: keyspace {keyspace} has no cut near that time: {separate}"));
        }
        Alignment::Separate(Some(time_us)) => say(format_args!(
            "Warning: keyspace {keyspace} has no recent cut: {separate}; --to-time {} gives the last one",
            time::show(time_us)
        )),
    }
}

/// Says what a result without settings lacks. An archive of etcd has none, and needs none.
fn name_settings(group: &Group, settings: Option<&SavedSettings>) {
    match settings {
        Some(settings) if *settings != SavedSettings::default() => say(format_args!(
            "Warning: keyspace {group} had settings that this result lacks; restore with --all to \
             keep them: {}",
            serde_json::json!(settings)
        )),
        None if group.shard == 0 && !group.is_default() => say(format_args!(
            "Warning: the archive lacks the settings of keyspace {}; set its quota, retention and \
             limits again",
            group.keyspace
        )),
        _ => {}
    }
}

fn refusal(error: SnapshotError) -> ArchiveError {
    ArchiveError::Refused(error.with_remedy())
}

fn parse_ttl(text: &str) -> Result<i64, String> {
    let in_units = || Some(duration::parse_us(text)?.div_ceil(1_000_000).cast_signed());
    let ttl_s = text.parse().ok().or_else(in_units).filter(|it| (1..=LEASE_TTL_S_MAX).contains(it));
    ttl_s.ok_or_else(|| format!("give 1 to {LEASE_TTL_S_MAX} seconds, or a duration such as 24h"))
}

fn settle_unknown_ttls(
    arguments: &RestoreArguments,
    rebuilt: &mut Rebuilt,
) -> Result<(), ArchiveError> {
    let Some(keys) = rebuilt.keys_with(&[Ttl::Ended, Ttl::Unknown])? else { return Ok(()) };
    let unsettled = rebuilt.keys_with(&[Ttl::Unknown])?;
    if let Some(keys) = unsettled.as_ref().filter(|_| arguments.member.has_other_members()) {
        return Err(ArchiveError::Refused(format!(
            "the archive lacks the TTL of {keys}, and may gain it before the other members are \
             restored; write one file with --output and --unknown-ttl, and restore all members from that"
        )));
    }
    let Some(ttl_s) = arguments.unknown_ttl else {
        let remedy = match unsettled {
            Some(_) => " or, if the backup still runs, restore again once it has caught up",
            None => "",
        };
        return Err(ArchiveError::Refused(format!(
            "the archive lacks the TTL of {keys}, which may have been of any length; give \
             --unknown-ttl, such as 60 for a lock or 24h for a session{remedy}"
        )));
    };
    rebuilt.unknown_ttl_s = ttl_s;
    rebuilt
        .warnings
        .push(format!("the archive lacks the TTL of {keys}, which is set to {ttl_s} s"));
    Ok(())
}

/// Names the archive's keyspaces that a restore of `groups` leaves out.
async fn name_others(store: &Store, groups: &[Group]) -> Result<(), ArchiveError> {
    let (all, restored) = (store.groups().await?, &groups[0].keyspace);
    let mut others: Vec<&str> = all.iter().map(|group| group.keyspace.as_str()).collect();
    others.retain(|other| other != restored);
    others.dedup();
    if !others.is_empty() {
        say(format_args!(
            "Note: this restores keyspace {restored} alone, and leaves out {}; --all with --output \
             restores every keyspace",
            others.join(", ")
        ));
    }
    Ok(())
}

/// Writes a new backup file of a group.
fn save(
    path: &Path,
    group: &Group,
    rebuild: impl FnOnce() -> Result<Rebuilt, ArchiveError>,
) -> Result<Rebuilt, ArchiveError> {
    let unwritable = |error: io::Error| SnapshotError::File(path.into(), error.to_string());
    if path.symlink_metadata().is_ok() {
        let reason = format!("{}: the file exists; choose another name", path.display());
        return Err(ArchiveError::Refused(reason));
    }
    let create = || LabelledFile::create(path, Label::of_shard(group.shard, group.shards));
    // Find out before the long part whether the file can be written, and leave nothing behind if that
    // part is interrupted.
    drop(create().map_err(unwritable)?);
    let rebuilt = rebuild()?;
    let mut file = create().map_err(unwritable)?;
    rebuilt.write(&mut |bytes| file.write_all(bytes).map_err(unwritable))?;
    file.commit().map_err(unwritable)?;
    Ok(rebuilt)
}

fn as_backup(rebuilt: &Rebuilt, scratch: &Scratch) -> Result<BackupFile, ArchiveError> {
    let mut file = scratch.file()?;
    let unwritable = |error| SnapshotError::Usage(Scratch::failed(error).to_string());
    rebuilt.write(&mut |bytes| file.write_all(bytes).map_err(unwritable))?;
    let name = format!("revision {}", rebuilt.revision);
    Ok(BackupFile::from_written(file, &name)?)
}
