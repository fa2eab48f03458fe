//! Reads the cluster's members from a member's files, which a running member may be writing.
//!
//! The list is that of the newest checkpoint, with the membership changes in the log after it. The
//! log is not applied, so a change counts even if it was never committed or was refused.

use std::collections::BTreeMap;

use api::{BootstrapMember, Command};
use engine::command::decode;
use engine::engine::Engine;
use engine::wal::recovery::recover;

use super::page_reader::{CopiedPages, PageReader};
use super::paths::KeyspacePaths;
use crate::files::identity::{Identity, KnownMember, StoredOrigin};
use crate::files::segment_files::SegmentFiles;

/// The recorded members, or else those that the member knew at its first start.
pub(crate) fn known_members(
    identity: &Identity,
    paths: Option<&KeyspacePaths>,
) -> Vec<KnownMember> {
    let first =
        identity.birth.clone().map(|(StoredOrigin::Founder(it) | StoredOrigin::Joiner(it))| it);
    paths.and_then(recorded_members).or(first).unwrap_or_default()
}

/// Returns the members by ascending ID, or `None` if the files cannot be read or name no member.
pub fn recorded_members(paths: &KeyspacePaths) -> Option<Vec<KnownMember>> {
    let (mut members, mut applied_index) = (BTreeMap::new(), 0);
    // Read the checkpoint before the WAL, so that a running member's log reaches at least as far.
    let reader = PageReader::open(&paths.page_file).ok()??;
    if let Some(meta) = reader.newest() {
        let engine = Engine::open(Box::new(CopiedPages::new(&reader, &meta)), &meta).ok()?;
        for api::Member { id, name, peer_urls, .. } in engine.members().ok()? {
            members.insert(id, KnownMember { id, name, peer_urls });
        }
        applied_index = meta.applied_index;
    }
    // Unlike `inspect`, this keeps no entry that the member has discarded, to save memory.
    let group =
        recover(&SegmentFiles::new(paths.existing_wal()?.1)).ok()?.groups.remove(&paths.group);
    let entries = group.iter().flat_map(|group| &group.entries);
    for entry in entries.filter(|entry| applied_index < entry.index) {
        if let Ok((_, command)) = decode(&entry.data) {
            change(&mut members, &command);
        }
    }
    (!members.is_empty()).then(|| members.into_values().collect())
}

fn change(members: &mut BTreeMap<u64, KnownMember>, command: &Command<'_>) {
    let owned = |urls: &[&str]| urls.iter().map(|url| (*url).to_owned()).collect();
    let known = |id, name: &str, urls: &[&str]| {
        (id, KnownMember { id, name: name.to_owned(), peer_urls: owned(urls) })
    };
    let initial = |it: &BootstrapMember<'_>| known(it.member_id, it.name, &it.peer_urls);
    match command {
        Command::MembersBootstrap { initial_members } if members.is_empty() => {
            members.extend(initial_members.iter().map(initial));
        }
        Command::MembersReset(only) => *members = BTreeMap::from([initial(only)]),
        Command::MemberAdd { member_id, peer_urls, .. }
        | Command::MemberJoin { member_id, peer_urls } => {
            members.extend([known(*member_id, "", peer_urls)]);
        }
        Command::MemberRemove { member_id } => drop(members.remove(member_id)),
        Command::MemberUpdate { member_id, peer_urls } => {
            members.entry(*member_id).and_modify(|member| member.peer_urls = owned(peer_urls));
        }
        Command::MemberPublish { member_id, name, .. } => {
            members.entry(*member_id).and_modify(|member| member.name = (*name).to_owned());
        }
        Command::AsUser { command, .. } => change(members, command),
        _ => {}
    }
}
