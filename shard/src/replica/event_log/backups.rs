//! Follows the backups that clients download, to log when each begins and how it ends.
//!
//! A client requests a backup piece by piece. This module sees those requests, the responses to
//! them, and the cancellations, so the code that produces a backup needs no logging of its own.
//!
//! Invariant: a download is forgotten at its last piece, its failure or its cancellation. The
//! limit on pending reads therefore bounds the downloads.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::Line;
use crate::call::{Message, Origin, Outcome, error_status};
use crate::effect::Effects;
use crate::log_fields::{duration, text};
use crate::log_limiter::LogLimiter;
use crate::replica::state::identity::Identity;
use crate::replica::state::step::Step;

const FAILED: &str = "abandoned a database snapshot before the client had all of it";
const UNCONFIRMED: &str = "this member has no quorum, so the snapshot may lack acknowledged writes; \
                           if other members survive, take one from each and keep the newest";

#[derive(Debug)]
struct Download {
    user: Option<Value>,
    since_us: u64,
    /// The size of the file, which the first piece reveals.
    total_bytes: Option<u64>,
    sent_bytes: u64,
    is_canceled: bool,
}

impl Download {
    fn fields(&self) -> Vec<(&'static str, Value)> {
        let total = self.total_bytes.map(|bytes| ("total-bytes", json!(bytes)));
        total.into_iter().chain(self.user.clone().map(|user| ("requested-by", user))).collect()
    }

    /// The last line about the download, which failed if there is an `error`.
    fn end(&self, error: Option<String>, now_us: u64) -> Line {
        let mut fields = self.fields();
        fields.push(("took", duration(now_us - self.since_us)));
        let Some(error) = error else {
            return Line::info("successfully sent database snapshot to client", fields);
        };
        fields.extend([("sent-bytes", json!(self.sent_bytes)), ("error", json!(error))]);
        Line::warn(FAILED, fields)
    }
}

/// The downloads in progress.
#[derive(Debug, Default)]
pub(crate) struct Backups {
    downloads: BTreeMap<Origin, Download>,
    limiter: LogLimiter,
}

impl Backups {
    pub(super) fn is_empty(&self) -> bool {
        self.downloads.is_empty()
    }

    /// A client requested a piece, which may be the first.
    #[cold]
    pub fn on_requested(&mut self, origin: Origin, identity: &Identity, now_us: u64) {
        let user = match identity {
            Identity::User(name, _) => Some(text(&**name)),
            Identity::Member | Identity::Anonymous => None,
        };
        let begun = Download {
            user,
            since_us: now_us,
            total_bytes: None,
            sent_bytes: 0,
            is_canceled: false,
        };
        self.downloads.entry(origin).or_insert(begun);
    }

    pub fn on_stream_closed(&mut self, origin: Origin) {
        if let Some(download) = self.downloads.get_mut(&origin) {
            download.is_canceled = true;
        }
    }

    pub fn on_connection_closed(&mut self, origin: Origin) {
        let streams = Origin { stream: 0, ..origin }..=Origin { stream: u64::MAX, ..origin };
        self.downloads.range_mut(streams).for_each(|(_, download)| download.is_canceled = true);
    }

    /// Logs the events of a step that has produced its responses.
    #[cold]
    #[inline(never)]
    pub(super) fn report(&mut self, step: &Step, fx: &mut Effects) {
        let now_us = step.now_us();
        for download in self.downloads.values().filter(|download| download.is_canceled) {
            let error = "the request was canceled, or its connection was closed".to_owned();
            download.end(Some(error), now_us).log(&mut self.limiter, now_us, fx);
        }
        self.downloads.retain(|_, download| !download.is_canceled);
        for message in step.messages() {
            let Message::Response(response) = message else { continue };
            let Some(download) = self.downloads.get_mut(&response.origin) else { continue };
            let error = match &response.outcome {
                Outcome::Backup(Ok(piece)) => {
                    download.sent_bytes += piece.bytes.len() as u64;
                    if download.total_bytes.is_none() {
                        download.total_bytes = Some(download.sent_bytes + piece.remaining_bytes);
                        let message = "sending database snapshot to client";
                        Line::info(message, download.fields()).log(&mut self.limiter, now_us, fx);
                        if piece.may_be_behind {
                            Line::warn(UNCONFIRMED, download.fields()).log(
                                &mut self.limiter,
                                now_us,
                                fx,
                            );
                        }
                    }
                    if piece.checksum.is_none() {
                        continue;
                    }
                    None
                }
                Outcome::Backup(Err(_)) | Outcome::Refused(_) => {
                    error_status(&response.outcome).map(|status| status.message.into_owned())
                }
                Outcome::Failed(why) => Some(format!("{why:?}")),
                _ => continue,
            };
            download.end(error, now_us).log(&mut self.limiter, now_us, fx);
            self.downloads.remove(&response.origin);
        }
    }
}
