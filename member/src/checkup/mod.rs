//! The thread that makes the checkups (`shard/src/checkup.rs`). It renews generated certificates, reads the
//! TLS files (`files.rs`), and has a trial connection made to each peer (`trials.rs`). What is wrong (`troubles.rs`) goes
//! to the log, the metrics and the surveys.
//!
//! Invariants:
//! - The first checkup ends before the member serves, so no expired generated certificate is presented.
//! - A checkup follows each request, and each change of a file once the files have come to rest.
//!
//! Source: docs/design/security.md.

mod files;
mod trials;
mod troubles;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crossbeam::sync::Parker;
pub use files::ClientFiles;
use jiff::Timestamp;
use rustls::ClientConfig;
use shard::checkup::{Report, Request};
use shard::metrics::checkup::Readings;
use trials::Trials;
use troubles::{Trouble, TroubleLog};

use crate::base::log::Logger;
use crate::config::Settings;
use crate::config::follow::Follow;
use crate::driver::checkup::Mailbox;
use crate::driver::waker::Waker;
use crate::tls::Inventory;

/// How often the files are looked at. A certificate and its key are replaced one after the other, so a
/// change counts only when the next look finds no further one.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

struct Checker {
    inventories: Vec<Inventory>,
    trials: Trials,
    /// The last request.
    request: Request,
    log: TroubleLog,
    logger: Logger,
    mailbox: Mailbox,
}

/// Makes the first checkup, and starts the thread, which runs until the process ends. `core` wakes core 0.
pub(crate) fn start(
    settings: &Settings,
    peer_tls: Option<Arc<ClientConfig>>,
    core: Waker,
    logger: &Logger,
) -> io::Result<Mailbox> {
    let inventories = [
        settings.tls.as_ref().map(Inventory::of_clients),
        settings.peer_tls.as_ref().map(Inventory::of_peers),
        settings.follow.as_ref().and_then(Follow::inventory),
    ];
    let parker = Parker::new();
    let mailbox = Mailbox::new(parker.unparker().clone(), core);
    let mut checker = Checker {
        inventories: inventories.into_iter().flatten().collect(),
        trials: Trials::new(peer_tls),
        request: Request::default(),
        log: TroubleLog::default(),
        logger: logger.clone(),
        mailbox: mailbox.clone(),
    };
    checker.check();
    std::thread::Builder::new().name("checkup".to_owned()).spawn(move || checker.run(&parker))?;
    Ok(mailbox)
}

impl Checker {
    fn run(mut self, parker: &Parker) {
        let (mut checked, mut seen) = (Vec::new(), Vec::new());
        loop {
            match self.inventories.is_empty() {
                true => parker.park(),
                false => parker.park_timeout(LOOK_INTERVAL),
            }
            let stamps: Vec<_> = self.inventories.iter().flat_map(Inventory::stamps).collect();
            let is_requested = self.mailbox.take_request().map(|it| self.request = it).is_some();
            if is_requested || (stamps != checked && stamps == seen) {
                checked.clone_from(&stamps);
                self.check();
            }
            seen = stamps;
        }
    }

    fn check(&mut self) {
        let (mut troubles, mut readings) = (Vec::new(), Readings::default());
        let now_s = Timestamp::now().as_second();
        for inventory in &mut self.inventories {
            troubles.extend(files::check(inventory, now_s, &mut readings, &self.logger));
        }
        for (peer, known) in self.trials.run(&self.request.peers) {
            if trials::uses_tls(peer) {
                readings.refusals.insert(peer.id, known.refusal.is_some());
            }
            troubles.extend(known.refusal.as_ref().map(|it| Trouble::of_refusal(peer, it)));
            if let Some(offset_s) = known.clock_offset_s {
                readings.clock_offsets_s.insert(peer.id, offset_s);
                troubles.extend(Trouble::of_clock(peer, offset_s));
            }
        }
        self.log.update(&troubles, now_s, &self.logger);
        let report = Report { number: self.request.number, findings: troubles::findings(troubles) };
        self.mailbox.report(report, readings.render());
    }
}
