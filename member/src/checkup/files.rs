//! The part of a checkup that concerns the TLS files. A continuous backup has only this part.

use std::path::Path;

use jiff::Timestamp;
use serde_json::json;
use shard::metrics::checkup::{CertificateLabels, Expiry, Readings};

use super::troubles::{Trouble, TroubleLog};
use crate::base::log::Logger;
use crate::tls::{Dated, Inventory, KeyFiles};

/// Checks the files of `--cacert` and `--cert`, for a command that runs for a long time.
#[derive(Debug)]
pub struct ClientFiles {
    inventory: Inventory,
    log: TroubleLog,
}

impl ClientFiles {
    /// Reads nothing yet.
    pub fn new(authorities: Option<&Path>, own: Option<&KeyFiles>) -> ClientFiles {
        let inventory = Inventory::of_dialer("", authorities, own);
        ClientFiles { inventory, log: TroubleLog::default() }
    }

    /// Reads the files, logs what is wrong, and returns the text of the metrics.
    pub fn check(&mut self, logger: &Logger) -> String {
        let (now_s, mut readings) = (Timestamp::now().as_second(), Readings::default());
        let troubles = check(&mut self.inventory, now_s, &mut readings, logger);
        self.log.update(&troubles, now_s, logger);
        readings.render()
    }
}

/// Renews a generated certificate, reads the files, and adds their dates to `readings`.
pub(super) fn check(
    inventory: &mut Inventory,
    now_s: i64,
    readings: &mut Readings,
    logger: &Logger,
) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    match inventory.renew(now_s) {
        Some((flag, Ok(()))) => {
            logger
                .info("renewed the generated certificate", &[("flag", json!(format!("--{flag}")))]);
        }
        Some((flag, Err(error))) => troubles.push(Trouble::of_renewal(flag, &error)),
        None => {}
    }
    for (flag, error) in inventory.read() {
        troubles.extend(error.as_ref().map(|error| Trouble::of_file(&flag, error)));
        readings.unusable_files.insert(flag, error.is_some());
    }
    let mut certificates = inventory.certificates(now_s);
    // Of those that have the same labels, the metrics keep the one that expires first.
    certificates.sort_by_key(|it| std::cmp::Reverse(it.not_after_s));
    for certificate in certificates {
        troubles.extend(Trouble::of_dates(&certificate, now_s));
        let Dated { flag, kind, subject, not_after_s: at_s, is_due, .. } = certificate;
        let labels = CertificateLabels { flag, kind: kind.name(), subject };
        readings.certificates.insert(labels, Expiry { at_s, is_due });
    }
    troubles
}
