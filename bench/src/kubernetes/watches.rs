//! Each API server's watch of each resource. A value begins with the time at which its write was
//! due, so timing its delivery needs no lookup.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use super::api_server::ApiServer;
use super::audit::{Audit, Digest, marker};
use super::criteria::{PATIENCE, patiently};
use super::model::Resource;
use super::reads::count;
use super::recorder::Recorder;
use super::results::{Criterion, Failure};
use crate::client::{Connection, Event, Page, Watch, WatchOptions, prefix_end};

/// The watches of one resource, in the order of the API servers.
pub(super) struct Watches {
    resource: Resource,
    watches: Vec<(Watch, Rc<Receiver>)>,
}

struct Receiver {
    recorder: Rc<Recorder>,
    audit: RefCell<Audit>,
    marker: Notify,
}

impl Receiver {
    fn on_event(&self, event: &Event<'_>) {
        let mut audit = self.audit.borrow_mut();
        audit.on_event(event).unwrap_or_else(|failure| self.recorder.abort(failure));
        self.recorder.expired_events.update(|most| most.max(audit.expired));
        if audit.has_marker {
            self.marker.notify_one();
        } else if let Some(stamp) = event.value.first_chunk() {
            self.recorder
                .on_delivery(Duration::from_nanos(u64::from_le_bytes(*stamp)), event.received);
        }
    }
}

impl Watches {
    /// Watches the changes after the count `initial`. Each API server uses a different member.
    pub async fn open(
        servers: &[ApiServer],
        resource: Resource,
        initial: &Page,
        recorder: &Rc<Recorder>,
    ) -> Result<Watches, Failure> {
        let options = WatchOptions {
            key: resource.prefix(),
            range_end: &prefix_end(resource.prefix()),
            start_revision: initial.revision + 1,
            prev_kv: true,
            progress_notify: true,
            own_stream: true,
        };
        let mut watches = Vec::new();
        for (number, server) in servers.iter().enumerate() {
            let audit = RefCell::new(Audit::new(resource, initial.revision, initial.count));
            let receiver =
                Rc::new(Receiver { recorder: recorder.clone(), audit, marker: Notify::new() });
            let (connection, to) = (server.client(resource).to(number), receiver.clone());
            let watch = connection.watch(&options, move |event| to.on_event(event));
            watches.push((patiently("creating a watch", watch).await?, receiver));
        }
        Ok(Watches { resource, watches })
    }

    pub fn request_progress(&self, server: usize) {
        self.watches[server].0.request_progress();
    }

    pub fn check_running(&self) -> Result<(), Failure> {
        self.watches.iter().try_for_each(|(watch, receiver)| {
            let Some(error) = watch.failure() else { return Ok(()) };
            Err(receiver
                .audit
                .borrow()
                .failure(Criterion::WatchCanceled, &format!("ended: {error}")))
        })
    }

    /// Checks that every watch receives what was `written`. No write may be in flight.
    pub async fn check_events(
        &self,
        connection: &Connection,
        written: Digest,
    ) -> Result<(), Failure> {
        let marker = connection.put(marker(self.resource), b"end", 0);
        let revision = patiently("the last write", marker).await?;
        let keys = patiently("the last count", count(connection, self.resource, revision)).await?;
        for (watch, receiver) in &self.watches {
            tokio::select! {
                _ = timeout(PATIENCE, receiver.marker.notified()) => {}
                _ = watch.ended() => {}
            }
            self.check_running()?;
            receiver.audit.borrow().check(written, keys.count)?;
        }
        Ok(())
    }
}

/// A copy of `value` that begins with `due`.
pub(super) fn stamped(value: &[u8], due: Duration) -> Vec<u8> {
    let stamp = (due.as_nanos() as u64).to_le_bytes();
    [&stamp, &value[stamp.len()..]].concat()
}
