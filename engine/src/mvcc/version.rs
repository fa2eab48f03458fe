//! Encodes the entries of the store's two main B+trees, the keys tree and the history tree.
//!
//! The keys tree holds the newest version of each key, called its *keys entry*. The history tree
//! holds one record per change, in two parts. The *event* describes the change, and the *undo
//! record* holds the version that the change replaced.
//!
//! Invariants:
//! - A value is stored in the keys entry, and moves to an undo record when the key next changes.
//! - A long key or value is stored outside the tree, in consecutive pages called an *overflow run*.
//!   A value may be packed into the values tree instead.
//! - Such a value is owned by its keys entry or undo record, never by an event.
//! - The largest possible history record fits in a leaf.
//!
//! Source: `docs/format/versions.md`.

mod value_ref;

pub use value_ref::{PackedRef, ValueRef};

use crate::limits::{FULL_EVENT_VALUE_INLINE_BYTES_MAX, PACKED_BYTES_MIN, VALUE_INLINE_BYTES_MAX};
use crate::page::layout::{RUN_REF_BYTES, RunRef};
use crate::page::limits::{EVENT_BYTES_MAX, InlineKeys, KEY_INLINE_BYTES_MAX};

/// Identifies a version: the main revision and the index of the change within it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Main revision.
    pub main: i64,
    /// Order inside the revision, from 0.
    pub sub: u32,
}

/// Size of a position as a key of history.
pub const POSITION_SIZE_BYTES: usize = 12;

impl Position {
    /// The first position of a main revision.
    pub fn first_of(main: i64) -> Position {
        Position { main, sub: 0 }
    }

    /// The last position that a main revision can have.
    pub fn last_of(main: i64) -> Position {
        Position { main, sub: u32::MAX }
    }

    /// The smallest position after this one.
    pub fn successor(self) -> Position {
        match self.sub.checked_add(1) {
            Some(sub) => Position { sub, ..self },
            None => Position::first_of(self.main + 1),
        }
    }

    /// The key in history: big-endian, so that bytes sort as positions do.
    pub fn to_key(self) -> [u8; POSITION_SIZE_BYTES] {
        assert!(0 <= self.main);
        let mut key = [0; POSITION_SIZE_BYTES];
        key[..8].copy_from_slice(&self.main.to_be_bytes());
        key[8..].copy_from_slice(&self.sub.to_be_bytes());
        key
    }

    /// Reads a key of history.
    pub fn from_key(key: &[u8]) -> Position {
        let (main, sub) = key.split_first_chunk::<8>().expect("a key of history has 12 bytes");
        Position {
            main: i64::from_be_bytes(*main),
            sub: u32::from_be_bytes(sub.try_into().expect("a key of history has 12 bytes")),
        }
    }
}

/// A jump to an older event of the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The position of the target event.
    pub at: Position,
    /// The depth of the target in the key's chain.
    pub depth: u32,
}

/// A version's place in its key's chain of uncompacted changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// The number of earlier changes in the chain.
    pub depth: u32,
    /// An older event that may be jumped to.
    pub jump: Option<Link>,
    /// The jump of the `jump` target, cached so that only every second change reads history. Unused
    /// with sparse jumps.
    pub next_jump: Option<Link>,
}

impl Chain {
    /// The target of `next_jump`, if both jumps span the same number of changes. The next version
    /// jumps there directly.
    pub fn equal_spans(&self) -> Option<Link> {
        let (near, far) = (self.jump?, self.next_jump?);
        assert!(far.depth < near.depth && near.depth < self.depth);
        (self.depth - near.depth == near.depth - far.depth).then_some(far)
    }
}

/// What a put wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Content<'a> {
    /// The revision that created the key.
    pub create: i64,
    /// The number of puts since the key was created, starting at 1.
    pub version: i64,
    /// The lease, or 0.
    pub lease: i64,
    /// The value.
    pub value: ValueRef<'a>,
}

/// A version of a key: a keys entry or an undo record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version<'a> {
    /// The version's position.
    pub at: Position,
    /// Its place in the key's chain.
    pub chain: Chain,
    /// What was put; `None` is a tombstone.
    pub content: Option<Content<'a>>,
}

/// A key's bytes, or a reference to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRef<'a> {
    /// Stored inline.
    Inline(&'a [u8]),
    /// In the run that the keys tree owns.
    Run(RunRef),
}

/// An event in history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The key that changed.
    pub key: KeyRef<'a>,
    /// Its place in the key's chain.
    pub depth: u32,
    /// An older event that may be jumped to.
    pub jump: Option<Link>,
    /// Whether the key was deleted.
    pub is_deletion: bool,
    /// What was put, in groups with full events. For a bare event it is `None`, and the content is
    /// in the keys entry or in the undo record of the key's next event.
    pub content: Option<Content<'a>>,
    /// The keys entry that it replaced.
    pub undo: Option<Version<'a>>,
}

const TOMBSTONE: u8 = 1;
const VALUE_REF: u8 = 2;
const LEASED: u8 = 4;
const JUMP: u8 = 8;
const NEXT_JUMP: u8 = 16;
const KEY_RUN: u8 = 32;
const UNDO: u8 = 64;
/// Marks a *bare* event: a put that omits its value. Only stores in an older format repeat the
/// value in the event.
const BARE: u8 = 128;

impl<'a> Version<'a> {
    /// Encodes the version into `out`, replacing its contents. Inlined so that a version built only
    /// to be encoded need not be materialised in memory.
    #[inline(always)]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        let next_jump = self.chain.next_jump.map_or(0, |_| NEXT_JUMP);
        out.push(content_flags(&self.content) | jump_flag(self.chain.jump) | next_jump);
        // The version's own position and depth are encoded like a link.
        put_link(Link { at: self.at, depth: self.chain.depth }, out);
        if let Some(link) = self.chain.jump {
            put_link(link, out);
        }
        if let Some(link) = self.chain.next_jump {
            put_link(link, out);
        }
        if let Some(content) = &self.content {
            put_content(content, out);
            match content.value {
                ValueRef::Inline(value) => out.extend_from_slice(value),
                reference => reference.encode(out),
            }
        }
        assert!(out.len() <= VERSION_SIZE_BYTES_MAX);
    }

    /// Reads what [`Version::encode`] wrote.
    pub fn decode(bytes: &'a [u8]) -> Version<'a> {
        let mut fields = Fields { rest: bytes };
        let flags = fields.u8();
        assert!(flags & (KEY_RUN | UNDO | BARE) == 0);
        let Link { at, depth } = fields.link();
        let jump = (flags & JUMP != 0).then(|| fields.link());
        let next_jump = (flags & NEXT_JUMP != 0).then(|| fields.link());
        let content = (flags & TOMBSTONE == 0).then(|| {
            let (create, version, lease) = fields.content(flags);
            let value = match flags & VALUE_REF {
                0 => ValueRef::Inline(fields.rest()),
                _ => ValueRef::decode(fields.rest()).expect("a stored reference is valid"),
            };
            Content { create, version, lease, value }
        });
        assert!(fields.rest.is_empty());
        Version { at, chain: Chain { depth, jump, next_jump }, content }
    }

    /// Whether an encoded version has a `next_jump`, without which [`Chain::equal_spans`] is
    /// `None`.
    #[inline]
    pub fn has_next_jump(bytes: &[u8]) -> bool {
        bytes.first().is_some_and(|flags| flags & NEXT_JUMP != 0)
    }

    /// Whether the version is a deletion.
    pub fn is_tombstone(&self) -> bool {
        self.content.is_none()
    }

    /// The overflow run of the value, owned by the entry that stores this version.
    pub fn run(&self) -> Option<RunRef> {
        match self.content?.value {
            ValueRef::Run(run) | ValueRef::RunWithCrc(run, _) => Some(run),
            ValueRef::Inline(_) | ValueRef::Packed(_) => None,
        }
    }
}

impl<'a> Record<'a> {
    /// Encodes the event into `out`, replacing its contents. `undo` is the encoded version that it
    /// replaced, or empty.
    pub fn encode(&self, undo: &[u8], out: &mut Vec<u8>) {
        self.encode_before(undo, out);
        out.extend_from_slice(undo);
    }

    /// Like [`Record::encode`], but leaves it to the caller to append `undo`. Inlined for the same
    /// reason as [`Version::encode`].
    #[inline(always)]
    pub fn encode_before(&self, undo: &[u8], out: &mut Vec<u8>) {
        out.clear();
        assert!(self.undo.is_none() && undo.len() <= VERSION_SIZE_BYTES_MAX);
        assert!(!self.is_deletion || self.content.is_none());
        let is_bare = !self.is_deletion && self.content.is_none();
        let content_flags = if is_bare { BARE } else { content_flags(&self.content) };
        let key_flag = if matches!(self.key, KeyRef::Run(_)) { KEY_RUN } else { 0 };
        let undo_flag = if undo.is_empty() { 0 } else { UNDO };
        out.push(content_flags | jump_flag(self.jump) | key_flag | undo_flag);
        match self.key {
            KeyRef::Inline(key) => put_short(key, InlineKeys::WIDE.entry_bytes_max, out),
            KeyRef::Run(run) => out.extend_from_slice(&run.encode()),
        }
        out.extend_from_slice(&self.depth.to_le_bytes());
        if let Some(link) = self.jump {
            put_link(link, out);
        }
        if let Some(content) = &self.content {
            put_content(content, out);
            match content.value {
                ValueRef::Inline(value) => put_short(value, FULL_EVENT_VALUE_INLINE_BYTES_MAX, out),
                ValueRef::Run(run) => out.extend_from_slice(&run.encode()),
                _ => panic!("from cluster version 8 on, the event of a long value is bare"),
            }
        }
        assert!(out.len() + undo.len() <= EVENT_BYTES_MAX);
    }

    /// Reads what [`Record::encode`] wrote.
    pub fn decode(bytes: &'a [u8]) -> Record<'a> {
        let mut fields = Fields { rest: bytes };
        let flags = fields.u8();
        assert!(flags & NEXT_JUMP == 0);
        let key = match flags & KEY_RUN {
            0 => KeyRef::Inline(fields.short()),
            _ => KeyRef::Run(fields.run()),
        };
        let depth = fields.u32();
        let jump = (flags & JUMP != 0).then(|| fields.link());
        let content = (flags & (TOMBSTONE | BARE) == 0).then(|| {
            let (create, version, lease) = fields.content(flags);
            let value = match flags & VALUE_REF {
                0 => ValueRef::Inline(fields.short()),
                _ => ValueRef::Run(fields.run()),
            };
            Content { create, version, lease, value }
        });
        let undo = (flags & UNDO != 0).then(|| Version::decode(fields.rest()));
        assert!(fields.rest.is_empty());
        Record { key, depth, jump, is_deletion: flags & TOMBSTONE != 0, content, undo }
    }

    /// Whether compaction must read this event instead of freeing its leaf unread: it may remove a
    /// key's entry, or its undo record owns a value that is not inline.
    pub fn needs_visit(tombstone: bool, replaced: Option<&Version<'_>>) -> bool {
        let content = replaced.and_then(|version| version.content.as_ref());
        tombstone || content.is_some_and(|content| !matches!(content.value, ValueRef::Inline(_)))
    }
}

fn content_flags(content: &Option<Content<'_>>) -> u8 {
    match content {
        None => TOMBSTONE,
        Some(content) => {
            let place = if matches!(content.value, ValueRef::Inline(_)) { 0 } else { VALUE_REF };
            place | if content.lease != 0 { LEASED } else { 0 }
        }
    }
}

fn jump_flag(jump: Option<Link>) -> u8 {
    jump.map_or(0, |_| JUMP)
}

/// Appends position and depth together, because each append checks the capacity.
#[inline]
fn put_link(link: Link, out: &mut Vec<u8>) {
    let (main, sub, depth) = (link.at.main as u64, link.at.sub, link.depth);
    let word = u128::from(main) | (u128::from(sub) << 64) | (u128::from(depth) << 96);
    out.extend_from_slice(&word.to_le_bytes());
}

#[inline]
fn put_content(content: &Content<'_>, out: &mut Vec<u8>) {
    assert!(0 < content.create && 0 < content.version);
    let words = [content.create.to_le_bytes(), content.version.to_le_bytes()];
    out.extend_from_slice(words.as_flattened());
    if content.lease != 0 {
        out.extend_from_slice(&content.lease.to_le_bytes());
    }
}

fn put_short(bytes: &[u8], size_bytes_max: usize, out: &mut Vec<u8>) {
    assert!(bytes.len() <= size_bytes_max);
    out.extend_from_slice(&(bytes.len() as u16).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// Whether untrusted bytes are a valid encoded version.
pub fn check_version(bytes: &[u8]) -> bool {
    let mut unread = Validator { rest: bytes };
    unread.version().is_some() && unread.rest.is_empty()
}

/// Whether untrusted bytes are a valid encoded record.
pub fn check_record(bytes: &[u8]) -> bool {
    let mut unread = Validator { rest: bytes };
    unread.record().is_some() && unread.rest.is_empty()
}

/// Skips over the fields of untrusted bytes. Its methods return `None` if the bytes are invalid.
struct Validator<'a> {
    rest: &'a [u8],
}

impl Validator<'_> {
    fn skip(&mut self, size: usize) -> Option<&[u8]> {
        let (skipped, rest) = self.rest.split_at_checked(size)?;
        self.rest = rest;
        Some(skipped)
    }

    fn version(&mut self) -> Option<()> {
        let flags = self.skip(1)?[0];
        self.skip(POSITION_SIZE_BYTES + 4)?;
        for link in [JUMP, NEXT_JUMP] {
            self.skip(if flags & link != 0 { LINK_SIZE_BYTES } else { 0 })?;
        }
        if flags & TOMBSTONE == 0 {
            self.skip(CONTENT_SIZE_BYTES - if flags & LEASED == 0 { 8 } else { 0 })?;
            let value = std::mem::take(&mut self.rest);
            if flags & VALUE_REF != 0 {
                ValueRef::decode(value)?;
            }
        }
        (flags & (KEY_RUN | UNDO | BARE) == 0).then_some(())
    }

    fn record(&mut self) -> Option<()> {
        let flags = self.skip(1)?[0];
        if flags & KEY_RUN == 0 {
            self.short()?
        } else {
            self.run()?
        }
        self.skip(4)?;
        self.skip(if flags & JUMP != 0 { LINK_SIZE_BYTES } else { 0 })?;
        if flags & (TOMBSTONE | BARE) == 0 {
            self.skip(CONTENT_SIZE_BYTES - if flags & LEASED == 0 { 8 } else { 0 })?;
            if flags & VALUE_REF == 0 { self.short()? } else { self.run()? }
        }
        if flags & UNDO != 0 {
            self.version()?;
        }
        (flags & NEXT_JUMP == 0).then_some(())
    }

    fn short(&mut self) -> Option<()> {
        let size = u16::from_le_bytes(self.skip(2)?.try_into().ok()?);
        self.skip(usize::from(size)).map(|_| ())
    }

    fn run(&mut self) -> Option<()> {
        RunRef::decode(self.skip(RUN_REF_BYTES)?).map(|_| ())
    }
}

/// Reads the fields of a trusted record. Its page was verified, so a truncated record is a bug and
/// panics.
struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    fn take(&mut self, size: usize) -> &'a [u8] {
        let (head, rest) = self.rest.split_at_checked(size).expect("a stored version is complete");
        self.rest = rest;
        head
    }

    fn array<const N: usize>(&mut self) -> [u8; N] {
        let (head, rest) = self.rest.split_first_chunk().expect("a stored version is complete");
        self.rest = rest;
        *head
    }

    fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    fn u8(&mut self) -> u8 {
        self.array::<1>()[0]
    }

    fn u32(&mut self) -> u32 {
        u32::from_le_bytes(self.array())
    }

    fn i64(&mut self) -> i64 {
        i64::from_le_bytes(self.array())
    }

    fn link(&mut self) -> Link {
        let word = u128::from_le_bytes(self.array());
        let at = Position { main: word as i64, sub: (word >> 64) as u32 };
        Link { at, depth: (word >> 96) as u32 }
    }

    fn content(&mut self, flags: u8) -> (i64, i64, i64) {
        let (create, version) = (self.i64(), self.i64());
        (create, version, if flags & LEASED != 0 { self.i64() } else { 0 })
    }

    fn short(&mut self) -> &'a [u8] {
        let size = u16::from_le_bytes(self.array());
        self.take(usize::from(size))
    }

    fn run(&mut self) -> RunRef {
        RunRef::decode(self.take(RUN_REF_BYTES)).expect("a stored run reference is valid")
    }
}

const LINK_SIZE_BYTES: usize = POSITION_SIZE_BYTES + 4;
const CONTENT_SIZE_BYTES: usize = 24;
/// The largest size of a version, excluding its value.
const VERSION_FIXED_BYTES: usize =
    1 + POSITION_SIZE_BYTES + 4 + 2 * LINK_SIZE_BYTES + CONTENT_SIZE_BYTES;
const VERSION_SIZE_BYTES_MAX: usize = VERSION_FIXED_BYTES + VALUE_INLINE_BYTES_MAX;

/// The largest size of a record with a key and values of these sizes. That of a bare event is 0.
const fn record_bytes_max(key_bytes: usize, put_bytes: usize, replaced_bytes: usize) -> usize {
    let event_bytes = 1 + 2 + key_bytes + 4 + LINK_SIZE_BYTES + CONTENT_SIZE_BYTES + 2 + put_bytes;
    event_bytes + VERSION_FIXED_BYTES + replaced_bytes
}

const _: () = {
    let (wide, full) = (InlineKeys::WIDE.entry_bytes_max, FULL_EVENT_VALUE_INLINE_BYTES_MAX);
    assert!(record_bytes_max(KEY_INLINE_BYTES_MAX, full, full) <= EVENT_BYTES_MAX);
    // A key that moves into its leaf may replace a value from before cluster version 8.
    assert!(record_bytes_max(wide, 0, VALUE_INLINE_BYTES_MAX) <= EVENT_BYTES_MAX);
    assert!(record_bytes_max(wide, PACKED_BYTES_MIN, full) <= EVENT_BYTES_MAX);
    assert!(RUN_REF_BYTES <= VALUE_INLINE_BYTES_MAX);
};

#[cfg(test)]
mod tests {
    use super::*;

    fn content(value: ValueRef<'_>, lease: i64) -> Content<'_> {
        Content { create: 5, version: 3, lease, value }
    }

    #[test]
    fn versions_and_records_round_trip_and_the_longest_fits() {
        let run = RunRef::new(crate::page::map::PageNumber(9), 5000, Default::default());
        let long = vec![7; VALUE_INLINE_BYTES_MAX];
        let key = vec![1; KEY_INLINE_BYTES_MAX];
        let link = Link { at: Position { main: 4, sub: 1 }, depth: 2 };
        let (mut version_bytes, mut record_bytes) = (Vec::new(), Vec::new());
        let of_full = &long[..FULL_EVENT_VALUE_INLINE_BYTES_MAX];
        let values = [
            ValueRef::Inline(&long),
            ValueRef::Inline(of_full),
            ValueRef::Run(run),
            ValueRef::Inline(b""),
        ];
        let contents = values
            .iter()
            .flat_map(|value| [Some(content(*value, 0)), Some(content(*value, i64::MIN)), None]);
        for content in contents {
            for (jump, next_jump) in [(None, None), (Some(link), None), (Some(link), Some(link))] {
                let chain = Chain { depth: 3, jump, next_jump };
                let version = Version { at: Position { main: 9, sub: 7 }, chain, content };
                version.encode(&mut version_bytes);
                assert_eq!(Version::decode(&version_bytes), version);
                assert!(check_version(&version_bytes));
                check_cut(&version_bytes, version.content.is_some(), false);
                let is_deletion = content.is_none();
                let is_too_long = version_bytes.len() > VERSION_FIXED_BYTES + of_full.len();
                for (key, content) in [
                    (KeyRef::Inline(&key[..]), content.filter(|_| !is_too_long)),
                    (KeyRef::Run(run), content.filter(|_| !is_too_long)),
                    (KeyRef::Inline(&key[..]), None),
                ] {
                    let record = Record { key, depth: 4, jump, is_deletion, content, undo: None };
                    record.encode(&version_bytes, &mut record_bytes);
                    let want = Record { undo: Some(version), ..record };
                    assert_eq!(Record::decode(&record_bytes), want);
                    assert!(check_record(&record_bytes));
                    check_cut(&record_bytes, version.content.is_some(), true);
                    record.encode(&[], &mut record_bytes);
                    assert_eq!(Record::decode(&record_bytes), record);
                }
            }
        }
    }

    /// Checks that truncated or altered bytes are either rejected or decode without a panic.
    fn check_cut(bytes: &[u8], has_value: bool, is_record: bool) {
        for size in 0..bytes.len() {
            let is_inline_cut = if is_record {
                check_record(&bytes[..size])
            } else {
                check_version(&bytes[..size])
            };
            assert!(!is_inline_cut || has_value, "only an inline value may end anywhere");
            let mut altered = bytes.to_vec();
            altered[size] ^= 1 << (size % 8);
            if is_record && check_record(&altered) {
                Record::decode(&altered);
            } else if !is_record && check_version(&altered) {
                Version::decode(&altered);
            }
        }
    }

    #[test]
    fn history_keys_sort_like_positions() {
        let positions = [(1, 0), (1, 1), (1, 300), (2, 0), (256, 0), (1 << 40, 5)];
        let keys = positions.map(|(main, sub)| Position { main, sub }.to_key());
        assert!(keys.is_sorted());
        assert_eq!(Position::from_key(&keys[2]), Position { main: 1, sub: 300 });
    }
}
