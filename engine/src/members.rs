//! Stores the Raft group's members, and the IDs of removed members, in the system tree (the B+tree
//! that holds the store's metadata).
//!
//! Invariants:
//! - No ID is listed as both current and removed.
//! - A removed ID becomes a member again only through [`reset`], which reduces the group to one
//!   given member.
//! - No two members share a peer URL.
//! - A rejected change modifies nothing.
//!
//! Source: `docs/format/versions.md`.

use api::{BootstrapMember, Member, Reject};

use crate::page::layout::{RUN_REF_BYTES, RunRef};
use crate::page::limits::VALUE_INLINE_BYTES_MAX;
use crate::page::map::PageError;
use crate::page::store::Store;
use crate::tree::{EntryFlags, Tree};

const MEMBER_PREFIX: u8 = b'M';
const REMOVED_PREFIX: u8 = b'R';
/// Largest record of a member. A larger one is rejected at apply, so this is part of the log's meaning.
const RECORD_SIZE_BYTES_MAX: usize = (2 << 20) + 4096;

/// Stores the group's initial members. Does nothing if the group already has members.
pub(crate) fn bootstrap(
    store: &mut Store,
    system: &mut Tree,
    initial_members: &[BootstrapMember<'_>],
) -> Result<Result<(), Reject>, PageError> {
    if !members(store, system)?.is_empty() {
        return Ok(Ok(()));
    }
    for initial in initial_members {
        let member = Member {
            id: initial.member_id,
            name: initial.name.to_string(),
            peer_urls: owned(&initial.peer_urls),
            ..Member::default()
        };
        if let Err(reject) = store_member(store, system, &member)? {
            return Ok(Err(reject));
        }
    }
    Ok(Ok(()))
}

/// Removes all members but `initial`, and makes `initial` a voter even if it was removed before.
pub(crate) fn reset(
    store: &mut Store,
    system: &mut Tree,
    initial: &BootstrapMember<'_>,
) -> Result<Result<(), Reject>, PageError> {
    let (id, name) = (initial.member_id, initial.name.to_string());
    let member = Member { id, name, peer_urls: owned(&initial.peer_urls), ..Member::default() };
    if let Err(reject) = store_member(store, system, &member)? {
        return Ok(Err(reject));
    }
    system.remove(store, &removed_key(id))?;
    for other in members(store, system)?.iter().filter(|other| other.id != id) {
        remove(store, system, other.id)?.expect("a member can be removed");
    }
    Ok(Ok(()))
}

/// The attributes that a member publishes about itself.
pub(crate) struct MemberAttributes<'a> {
    /// Its name.
    pub name: &'a str,
    /// Where it serves etcd's API.
    pub client_urls: &'a [&'a str],
    /// Where it serves the binary protocol.
    pub binary_urls: &'a [&'a str],
}

/// Stores a member's published attributes.
pub(crate) fn publish(
    store: &mut Store,
    system: &mut Tree,
    id: u64,
    attributes: &MemberAttributes<'_>,
) -> Result<Result<(), Reject>, PageError> {
    let Some(mut member) = member(store, system, id)? else {
        return Ok(Err(Reject::MemberNotFound));
    };
    member.name = attributes.name.to_string();
    member.client_urls = owned(attributes.client_urls);
    member.binary_urls = owned(attributes.binary_urls);
    store_member(store, system, &member)
}

/// Adds a member.
pub(crate) fn add(
    store: &mut Store,
    system: &mut Tree,
    id: u64,
    peer_urls: &[&str],
    is_learner: bool,
) -> Result<Result<(), Reject>, PageError> {
    if is_removed(store, system, id)? {
        return Ok(Err(Reject::MemberRemoved));
    }
    let others = members(store, system)?;
    if others.iter().any(|member| member.id == id) {
        return Ok(Err(Reject::MemberExists));
    }
    if is_url_taken(&others, id, peer_urls) {
        return Ok(Err(Reject::PeerUrlExists));
    }
    let peer_urls = owned(peer_urls);
    let member = Member { id, peer_urls, is_learner, ..Member::default() };
    store_member(store, system, &member)
}

/// Adds a learner, and marks it as joining. The mark ends with its promotion or its removal.
pub(crate) fn join(
    store: &mut Store,
    system: &mut Tree,
    id: u64,
    peer_urls: &[&str],
) -> Result<Result<(), Reject>, PageError> {
    let outcome = add(store, system, id, peer_urls, true)?;
    if outcome.is_ok() {
        let key = member_key(id);
        let mut record = system.get(store, &key)?.expect("it was just added").to_vec();
        record[0] |= JOINING;
        system.insert(store, &key, &record, EntryFlags::default())?;
    }
    Ok(outcome)
}

/// Whether a member is a learner that the leader is to promote.
pub(crate) fn is_joining(store: &Store, system: &Tree, id: u64) -> Result<bool, PageError> {
    Ok(system.get(store, &member_key(id))?.is_some_and(|record| record[0] & JOINING != 0))
}

/// Removes a member and records its ID so that it is not reused.
pub(crate) fn remove(
    store: &mut Store,
    system: &mut Tree,
    id: u64,
) -> Result<Result<(), Reject>, PageError> {
    if is_removed(store, system, id)? {
        return Ok(Err(Reject::MemberRemoved));
    }
    let key = member_key(id);
    let run = match system.get(store, &key)? {
        None => return Ok(Err(Reject::MemberNotFound)),
        Some(value) => owned_run(&key, value),
    };
    let was_there = system.remove(store, &key)?;
    assert!(was_there, "just read");
    if let Some(run) = run {
        store.free_run(&run);
    }
    system.insert(store, &removed_key(id), &[], EntryFlags::default())?;
    Ok(Ok(()))
}

/// Promotes a learner to a voter.
pub(crate) fn promote(
    store: &mut Store,
    system: &mut Tree,
    id: u64,
) -> Result<Result<(), Reject>, PageError> {
    let Some(mut member) = member(store, system, id)? else {
        return Ok(Err(Reject::MemberNotFound));
    };
    if !member.is_learner {
        return Ok(Err(Reject::MemberNotLearner));
    }
    member.is_learner = false;
    store_member(store, system, &member)
}

/// Changes a member's peer URLs.
pub(crate) fn update(
    store: &mut Store,
    system: &mut Tree,
    id: u64,
    peer_urls: &[&str],
) -> Result<Result<(), Reject>, PageError> {
    let others = members(store, system)?;
    let Some(member) = others.iter().find(|member| member.id == id) else {
        return Ok(Err(Reject::MemberNotFound));
    };
    if is_url_taken(&others, id, peer_urls) {
        return Ok(Err(Reject::PeerUrlExists));
    }
    let member = Member { peer_urls: owned(peer_urls), ..member.clone() };
    store_member(store, system, &member)
}

/// Reads the pages that changing members and listing all members and removed IDs may read.
pub(crate) fn preflight(store: &Store, system: &Tree) -> Result<(), PageError> {
    system.preflight_prefix(store, MEMBER_PREFIX)?;
    system.preflight_prefix(store, REMOVED_PREFIX)?;
    members(store, system).map(drop)
}

/// All members, by id.
pub(crate) fn members(store: &Store, system: &Tree) -> Result<Vec<Member>, PageError> {
    let mut members = Vec::new();
    let mut cursor = system.cursor(store);
    let mut on_entry = cursor.seek_at_or_after(&[MEMBER_PREFIX])?;
    while on_entry {
        let Some(id) = cursor.key()?.strip_prefix(&[MEMBER_PREFIX]) else { break };
        let id = u64::from_be_bytes(id.try_into().expect("a member's key has 9 bytes"));
        members.push(decode(store, id, cursor.value())?);
        on_entry = cursor.next()?;
    }
    Ok(members)
}

/// Ids of members that were removed, ascending.
pub(crate) fn removed_ids(store: &Store, system: &Tree) -> Result<Vec<u64>, PageError> {
    let mut ids = Vec::new();
    let mut cursor = system.cursor(store);
    let mut on_entry = cursor.seek_at_or_after(&[REMOVED_PREFIX])?;
    while on_entry {
        let Some(id) = cursor.key()?.strip_prefix(&[REMOVED_PREFIX]) else { break };
        ids.push(u64::from_be_bytes(id.try_into().expect("a removed id's key has 9 bytes")));
        on_entry = cursor.next()?;
    }
    Ok(ids)
}

/// The run that an entry of the system tree owns.
pub(crate) fn owned_run(key: &[u8], value: &[u8]) -> Option<RunRef> {
    match (key, value) {
        ([MEMBER_PREFIX, ..], [flags, run @ ..]) if flags & IN_RUN != 0 => {
            Some(RunRef::decode(run).expect("a stored run reference is valid"))
        }
        _ => None,
    }
}

/// Whether [`owned_run`] can safely decode an untrusted entry.
pub(crate) fn check_owned_run(key: &[u8], value: &[u8]) -> bool {
    match (key, value) {
        ([MEMBER_PREFIX, ..], [flags, run @ ..]) if flags & IN_RUN != 0 => {
            RunRef::decode(run).is_some()
        }
        _ => true,
    }
}

fn member(store: &Store, system: &Tree, id: u64) -> Result<Option<Member>, PageError> {
    match system.get(store, &member_key(id))? {
        Some(value) => decode(store, id, value).map(Some),
        None => Ok(None),
    }
}

fn is_removed(store: &Store, system: &Tree, id: u64) -> Result<bool, PageError> {
    Ok(system.get(store, &removed_key(id))?.is_some())
}

fn is_url_taken(members: &[Member], id: u64, peer_urls: &[&str]) -> bool {
    let others = members.iter().filter(|member| member.id != id);
    others.flat_map(|member| &member.peer_urls).any(|url| peer_urls.contains(&url.as_str()))
}

/// Writes a member's record: a flags byte, then the strings or a reference to their overflow run.
/// Rejects a record larger than `RECORD_SIZE_BYTES_MAX`.
fn store_member(
    store: &mut Store,
    system: &mut Tree,
    member: &Member,
) -> Result<Result<(), Reject>, PageError> {
    let key = member_key(member.id);
    let old = system.get(store, &key)?;
    let old_run = old.and_then(|value| owned_run(&key, value));
    let mark = old.map_or(0, |value| value[0] & JOINING);
    let flags = if member.is_learner { LEARNER | mark } else { 0 };
    let mut value = vec![flags];
    put_text(&member.name, &mut value);
    for urls in [&member.peer_urls, &member.client_urls, &member.binary_urls] {
        value.extend_from_slice(&(urls.len() as u32).to_le_bytes());
        urls.iter().for_each(|url| put_text(url, &mut value));
    }
    if RECORD_SIZE_BYTES_MAX < value.len() - 1 {
        return Ok(Err(Reject::NoSpace));
    }
    if VALUE_INLINE_BYTES_MAX < value.len() {
        let run = store.write_run(&value[1..]);
        value = [&[flags | IN_RUN][..], &run.encode()].concat();
        assert!(value.len() == 1 + RUN_REF_BYTES);
    }
    system.insert(store, &key, &value, EntryFlags::default())?;
    if let Some(run) = old_run {
        store.free_run(&run);
    }
    Ok(Ok(()))
}

fn decode(store: &Store, id: u64, value: &[u8]) -> Result<Member, PageError> {
    let [flags, texts @ ..] = value else {
        panic!("a member's record begins with its flags");
    };
    let mut rest = match flags & IN_RUN {
        0 => texts,
        _ => store.read_run(&RunRef::decode(texts).expect("a stored run reference is valid"))?,
    };
    let member = Member {
        id,
        name: take_text(&mut rest),
        peer_urls: take_texts(&mut rest),
        client_urls: take_texts(&mut rest),
        // A record written before binary URLs existed ends here.
        binary_urls: if rest.is_empty() { Vec::new() } else { take_texts(&mut rest) },
        is_learner: flags & LEARNER != 0,
    };
    assert!(rest.is_empty());
    Ok(member)
}

fn member_key(id: u64) -> [u8; 9] {
    prefixed(MEMBER_PREFIX, id)
}

fn removed_key(id: u64) -> [u8; 9] {
    prefixed(REMOVED_PREFIX, id)
}

fn prefixed(prefix: u8, id: u64) -> [u8; 9] {
    let mut key = [prefix; 9];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

fn owned(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| text.to_string()).collect()
}

fn put_text(text: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(&(text.len() as u32).to_le_bytes());
    out.extend_from_slice(text.as_bytes());
}

fn take_u32(rest: &mut &[u8]) -> usize {
    let (head, tail) = rest.split_first_chunk().expect("a member's record is complete");
    *rest = tail;
    u32::from_le_bytes(*head) as usize
}

fn take_text(rest: &mut &[u8]) -> String {
    let size = take_u32(rest);
    let (head, tail) = rest.split_at(size);
    *rest = tail;
    String::from_utf8(head.to_vec()).expect("a member's texts were checked when decoded")
}

fn take_texts(rest: &mut &[u8]) -> Vec<String> {
    (0..take_u32(rest)).map(|_| take_text(rest)).collect()
}

/// Flag: the strings are in an overflow run.
const IN_RUN: u8 = 1;
/// Flag: the member is a learner.
const LEARNER: u8 = 2;
/// Flag: the learner is joining.
const JOINING: u8 = 4;
