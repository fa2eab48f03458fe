//! `corestone backup restore`: rebuilds the chosen moment as a backup file, and either
//! saves that file or restores a member from it as `corestone snapshot restore` does.
//!
//! Invariant: the members of one cluster are never restored to a state that may change as the archive
//! grows, because their stores must be identical.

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
use super::error::{ArchiveError, failed};
use super::group::{Group, Selector};
use super::leases::{ENDED_TTL_S, Ttl};
use super::moment::Target;
use super::rebuild::{Rebuilt, UNKNOWN_TTL_S};
use super::series::parse_timeline;
use super::store::{Scratch, Store};
use super::time;
use crate::common::bump::BumpArguments;
use crate::common::part_file::PartFile;
use crate::common::shards::PartDirectory;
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
    /// The keyspace to restore, or NAME/SHARD for one of its shards
    #[arg(long, value_name = "NAME", default_value = "default")]
    keyspace: Selector,
    /// The keyspace's ID in hexadecimal, if the archive has several of that name
    #[arg(long, value_name = "ID", value_parser = |text: &str| u64::from_str_radix(text, 16))]
    keyspace_id: Option<u64>,
    /// The timeline, if the keyspace has had several histories [default: the newest for --latest, or
    /// the only one that has the moment]
    #[arg(long, value_name = "NAME", value_parser = parse_timeline)]
    timeline: Option<u64>,
    /// Let --to-time use times that were recorded while the backup's clock may have been wrong
    #[arg(long, conflicts_with_all = ["to_revision", "latest"])]
    trust_clock: bool,
    /// Start from this base, if a file that the moment's own needs is missing or corrupt
    #[arg(long, value_name = "NUMBER")]
    base: Option<u64>,
    /// The TTL of the leases for which the archive has none, in seconds or such as 24h [default: a year, or
    /// 60 s for a lease that has ended since]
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
        let _ = writeln!(
            io::stderr(),
            "Note: {reason}; etcdutl and release 0.2.4 need the flags for that"
        );
    }
    let store = Store::open(&arguments.from)?;
    let &RestoreArguments { ref keyspace, keyspace_id, timeline, base, .. } = arguments;
    let request = Request { keyspace, keyspace_id, timeline, target, base };
    let Choice { groups, timeline, has_others } = runtime.block_on(request.choose(&store))?;
    if has_others && request.timeline.is_none() {
        let _ = writeln!(
            io::stderr(),
            "Note: using timeline {timeline} of keyspace {keyspace}; --timeline selects another"
        );
    }
    if arguments.output.is_none() || groups[0].is_default() {
        runtime.block_on(name_others(&store, &groups))?;
    }
    let rebuild = |group: &Group| {
        let mut rebuilt = runtime.block_on(async {
            let (series, moment) = request.moment_in(&store, group, timeline).await?;
            let mut rebuilt = Rebuilt::read(&series, &moment, scratch).await?;
            // What the archive shows of this may change between the restores of two members.
            if arguments.unknown_ttl.is_none() && !arguments.member.has_other_members() {
                rebuilt.find_displaced_leases(&series).await?;
            }
            Ok::<_, ArchiveError>(rebuilt)
        })?;
        settle_unknown_ttls(arguments, &mut rebuilt)?;
        for warning in &rebuilt.warnings {
            // The restore goes on even if this cannot be written.
            let _ = writeln!(io::stderr(), "Warning: keyspace {group}: {warning}");
        }
        Ok::<_, ArchiveError>(rebuilt)
    };
    match (&groups[..], &arguments.output) {
        ([group], None) => {
            let open = || {
                let opened = rebuild(group).and_then(|rebuilt| as_backup(&rebuilt, scratch));
                opened.map_err(|error| SnapshotError::Usage(error.with_remedy()))
            };
            snapshot::restore_member(&arguments.member, raise, open).map_err(refusal)
        }
        ([group], Some(path)) => {
            let revision = save(path, || rebuild(group))?;
            Ok(format!("saved keyspace {group} at revision {revision} in {}", path.display()))
        }
        (_, None) => refused(
            "a sharded keyspace cannot be a member's data directory; give --output a directory, and \
             load that with `corestone ctl keyspace restore`",
        ),
        (groups, Some(path)) => {
            let unwritable = |error| failed(format_args!("cannot write {}", path.display()), error);
            let directory = PartDirectory::create(path).map_err(unwritable)?;
            for group in groups {
                save(&directory.file_of(group.shard), || rebuild(group))?;
            }
            let Group { keyspace, shards, .. } = &groups[0];
            directory.commit(keyspace, *shards).map_err(unwritable)?;
            Ok(format!("saved the {shards} shards of keyspace {keyspace} in {}", path.display()))
        }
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
    let ttl_s = arguments.unknown_ttl.unwrap_or(UNKNOWN_TTL_S);
    let ended_ttl_s = arguments.unknown_ttl.unwrap_or(ENDED_TTL_S);
    (rebuilt.unknown_ttl_s, rebuilt.ended_ttl_s) = (ttl_s, ended_ttl_s);
    if let Some(keys) = rebuilt.keys_with(Ttl::Ended)? {
        rebuilt.warnings.push(format!(
            "leases that ended before the backup could read their TTLs get {ended_ttl_s} s. They hold \
             {keys}; choose another TTL with --unknown-ttl"
        ));
    }
    if let Some(keys) = rebuilt.keys_with(Ttl::Displaced)? {
        rebuilt.warnings.push(format!(
            "later puts with a TTL replaced {keys} before the backup could read the earlier TTL, \
             which is set to {ttl_s} s; choose another with --unknown-ttl"
        ));
    }
    let Some(keys) = rebuilt.keys_with(Ttl::Unknown)? else { return Ok(()) };
    if arguments.member.has_other_members() {
        return Err(ArchiveError::Refused(format!(
            "the archive lacks the TTL of {keys}, and may gain it before the other members are \
             restored; write one file with --output, and restore all members from that"
        )));
    }
    rebuilt.warnings.push(format!(
        "the archive lacks the TTL of {keys}, which is set to {ttl_s} s; choose another with \
         --unknown-ttl or, if the backup still runs, restore again once it has caught up"
    ));
    Ok(())
}

/// Names the archive's keyspaces that a restore of `groups` leaves out.
async fn name_others(store: &Store, groups: &[Group]) -> Result<(), ArchiveError> {
    let (all, restored) = (store.groups().await?, &groups[0].keyspace);
    let mut others: Vec<&str> = all.iter().map(|group| group.keyspace.as_str()).collect();
    others.retain(|other| other != restored);
    others.dedup();
    if !others.is_empty() {
        // The restore goes on even if this cannot be written.
        let _ = writeln!(
            io::stderr(),
            "Note: this restores keyspace {restored} alone, and leaves out {}; run it for each \
             with --keyspace and --output, and load the result with `corestone ctl keyspace restore`",
            others.join(", ")
        );
    }
    Ok(())
}

/// Writes a new backup file, and returns its revision.
fn save(
    path: &Path,
    rebuild: impl FnOnce() -> Result<Rebuilt, ArchiveError>,
) -> Result<i64, ArchiveError> {
    let unwritable = |error: io::Error| SnapshotError::File(path.into(), error.to_string());
    if path.symlink_metadata().is_ok() {
        let reason = format!("{}: the file exists; choose another name", path.display());
        return Err(ArchiveError::Refused(reason));
    }
    // Find out before the long part whether the file can be written, and leave nothing behind if that
    // part is interrupted.
    drop(PartFile::create(path).map_err(unwritable)?);
    let rebuilt = rebuild()?;
    let mut file = PartFile::create(path).map_err(unwritable)?;
    rebuilt.write(&mut |bytes| file.write_all(bytes).map_err(unwritable))?;
    file.commit().map_err(unwritable)?;
    Ok(rebuilt.revision)
}

fn as_backup(rebuilt: &Rebuilt, scratch: &Scratch) -> Result<BackupFile, ArchiveError> {
    let mut file = scratch.file()?;
    let unwritable = |error| SnapshotError::Usage(Scratch::failed(error).to_string());
    rebuilt.write(&mut |bytes| file.write_all(bytes).map_err(unwritable))?;
    let name = format!("revision {}", rebuilt.revision);
    Ok(BackupFile::from_written(file, &name)?)
}
