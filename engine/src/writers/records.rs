//! Stores the table of writers in the system tree. A change of the tree for each write would cost too much, so
//! the whole table is written when a checkpoint interval ends.
//!
//! Source: `docs/format/versions.md`.

use std::collections::{BTreeMap, VecDeque};

use super::receipt::REJECTS;
use super::{Receipt, Summary, Writer, Writers};
use crate::page::map::PageError;
use crate::page::store::Store;
use crate::tree::{EntryFlags, Tree};

/// The first byte of the records' keys.
pub(crate) const WRITERS_PREFIX: u8 = b'W';
/// The size of each record but the last. Two fill a leaf.
const RECORD_BYTES: usize = 1_920;

fn record_key(number: usize) -> [u8; 5] {
    let mut key = [WRITERS_PREFIX; 5];
    key[1..].copy_from_slice(&u32::try_from(number).expect("the table is bounded").to_be_bytes());
    key
}

impl Writers {
    /// Returns `None` if the records are malformed.
    pub(crate) fn load(store: &Store, system: &Tree) -> Result<Option<Writers>, PageError> {
        let mut bytes = Vec::new();
        while let Some(record) =
            system.get(store, &record_key(bytes.len().div_ceil(RECORD_BYTES)))?
        {
            if record.is_empty() {
                return Ok(None);
            }
            bytes.extend_from_slice(record);
        }
        Ok(if bytes.is_empty() { Some(Writers::default()) } else { Writers::decode(&bytes) })
    }

    /// Reads the pages that [`Writers::save`] may read.
    pub(crate) fn preflight(store: &Store, system: &Tree) -> Result<(), PageError> {
        system.preflight_prefix(store, WRITERS_PREFIX)
    }

    pub(crate) fn save(&mut self, store: &mut Store, system: &mut Tree) -> Result<(), PageError> {
        let bytes = self.encode();
        for (number, record) in bytes.chunks(RECORD_BYTES).enumerate() {
            system.insert(store, &record_key(number), record, EntryFlags::default())?;
        }
        let mut surplus = bytes.len().div_ceil(RECORD_BYTES);
        while system.remove(store, &record_key(surplus))? {
            surplus += 1;
        }
        self.is_unsaved = false;
        Ok(())
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let mut push = |numbers: &[u64]| numbers.iter().for_each(|it| out.extend(it.to_le_bytes()));
        push(&[self.has_users.into(), self.horizon, self.changed_index, self.trimmed_index]);
        push(&[self.user_horizons.len() as u64]);
        self.user_horizons.iter().for_each(|(user, horizon)| push(&[*user, *horizon]));
        for (id, Writer { user, horizon, used_index, floor, receipts }) in &self.by_id {
            push(&[*id, *user, *horizon, *used_index, *floor, receipts.len() as u64]);
            for Receipt { sequence, revision, summary } in receipts {
                let (numbers, refusal) = match summary.numbers() {
                    Ok(numbers) => (numbers, 0),
                    Err(reject) => {
                        let position = REJECTS.iter().position(|it| *it == reject);
                        (&[][..], position.expect("a summary has no other") as u64)
                    }
                };
                let fields = (sequence - floor) | refusal << 16 | (numbers.len() as u64) << 32;
                push(&[fields, revision.cast_unsigned()]);
                numbers.iter().for_each(|number| push(&[number.cast_unsigned()]));
            }
        }
        out
    }

    fn decode(bytes: &[u8]) -> Option<Writers> {
        let (numbers, []) = bytes.as_chunks() else { return None };
        let mut numbers = numbers.iter().copied().map(u64::from_le_bytes);
        let numbers = &mut numbers;
        let [has_users, horizon, changed_index, trimmed_index, users] = take(numbers)?;
        let user_horizons = (0..users).map(|_| take(numbers).map(<(u64, u64)>::from));
        let (user_horizons, mut by_id) = (user_horizons.collect::<Option<_>>()?, BTreeMap::new());
        while let Some(id) = numbers.next() {
            let [user, horizon, used_index, floor, count] = take(numbers)?;
            let receipts: VecDeque<_> =
                (0..count).map(|_| take_receipt(numbers, floor)).collect::<Option<_>>()?;
            by_id.insert(id, Writer { user, horizon, used_index, floor, receipts });
        }
        Some(Writers {
            size_bytes: by_id.values().map(Writer::size_bytes).sum(),
            by_id,
            has_users: has_users == 1,
            horizon,
            user_horizons,
            changed_index,
            trimmed_index,
            is_unsaved: false,
        })
    }
}

fn take<const N: usize>(numbers: &mut impl Iterator<Item = u64>) -> Option<[u64; N]> {
    let mut taken = [0; N];
    for number in &mut taken {
        *number = numbers.next()?;
    }
    Some(taken)
}

fn take_receipt(numbers: &mut impl Iterator<Item = u64>, floor: u64) -> Option<Receipt> {
    let [fields, revision] = take(numbers)?;
    let mut next = || numbers.next().map(u64::cast_signed);
    let summary = match fields >> 32 {
        0 => Summary::Rejected(*REJECTS.get((fields >> 16) as usize)?),
        1 => Summary::One(next()?),
        count => Summary::Several((0..count).map(|_| next()).collect::<Option<_>>()?),
    };
    Some(Receipt {
        sequence: floor.checked_add(fields & 0xffff)?,
        revision: revision.cast_signed(),
        summary,
    })
}
