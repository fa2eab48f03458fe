//! Keeps the backups that began at a cut, until their client downloads them.
//!
//! Invariants:
//! - A kept backup pins its revision, and a renewal counts as its progress.
//! - They are bounded in number, and each is dropped [`KEEP_US`] after its last renewal.

use net::etcd::backup::Export;

use crate::replica::compaction::pins::{Pin, Pins};

const KEPT_MAX: usize = 16;
const KEEP_US: u64 = 60_000_000;

#[derive(Debug, Default)]
pub(crate) struct KeptBackups(Vec<Kept>);

#[derive(Debug)]
struct Kept {
    id: u64,
    until_us: u64,
    export: Export,
    pin: Pin,
}

impl KeptBackups {
    /// Returns false if there are too many.
    pub fn add(&mut self, id: u64, (export, pin): (Export, Pin), now_us: u64) -> bool {
        self.take(id);
        let fits = self.0.len() < KEPT_MAX;
        self.0.extend(fits.then_some(Kept { id, until_us: now_us + KEEP_US, export, pin }));
        fits
    }

    pub fn renew(&mut self, id: u64, pins: &mut Pins, now_us: u64) {
        if let Some(kept) = self.0.iter_mut().find(|kept| kept.id == id) {
            kept.until_us = now_us + KEEP_US;
            pins.on_advanced(&kept.pin, now_us);
        }
    }

    pub(super) fn has(&self, id: u64) -> bool {
        self.0.iter().any(|kept| kept.id == id)
    }

    pub(super) fn take(&mut self, id: u64) -> Option<(Export, Pin)> {
        let Kept { export, pin, .. } = self.0.remove(self.0.iter().position(|it| it.id == id)?);
        Some((export, pin))
    }

    pub fn expire(&mut self, now_us: u64) {
        self.0.retain(|kept| now_us < kept.until_us);
    }

    pub fn next_deadline_us(&self) -> Option<u64> {
        self.0.iter().map(|kept| kept.until_us).min()
    }
}
