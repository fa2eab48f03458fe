//! A watch of a prefix that outlives its connection: when the connection breaks, the watch resumes
//! on the next one, after the last revision that it delivered.
//!
//! Invariant: resuming neither skips nor repeats an event, as long as each revision has one event
//! under the prefix. The workloads write only such revisions there.

use std::cell::Cell;
use std::rc::Rc;

use crate::client::{CallError, Event, Watch, WatchOptions, prefix_end};
use crate::error::BenchError;
use crate::load::generator::{FAILURE_PAUSE, Generator};
use crate::load::link::Link;

pub(super) struct Subscription {
    pub link: Rc<Link>,
    pub prefix: Vec<u8>,
    /// Watch as Kubernetes does: with previous values, on a stream of its own, and starting over
    /// from the present if the revision to resume from has been compacted.
    pub is_kubernetes: bool,
}

impl Subscription {
    /// Creates the watch, and keeps it going until the workload ends. If the server ends it for any
    /// reason but being unavailable, the load fails.
    pub async fn start(
        self,
        generator: &Rc<Generator>,
        on_event: impl Fn(&Event<'_>) + 'static,
    ) -> Result<(), CallError> {
        let (on_event, resume_at) = (Rc::new(on_event), Rc::new(Cell::new(0)));
        let mut watch = Ok(self.create(&on_event, &resume_at).await?);
        let owner = generator.clone();
        generator.spawn(async move {
            loop {
                let error = match watch {
                    Ok(watch) => watch.ended().await,
                    Err(error) => error,
                };
                if error.is_compacted() && self.is_kubernetes {
                    resume_at.set(0);
                } else if !error.is_unavailable() {
                    return owner.control.fail(BenchError::Call(format!("a watch ended: {error}")));
                }
                owner.recorder().tally.record_failure(&error);
                tokio::time::sleep(FAILURE_PAUSE).await;
                watch = self.create(&on_event, &resume_at).await;
            }
        });
        Ok(())
    }

    async fn create(
        &self,
        on_event: &Rc<impl Fn(&Event<'_>) + 'static>,
        resume_at: &Rc<Cell<i64>>,
    ) -> Result<Watch, CallError> {
        let options = WatchOptions {
            key: &self.prefix,
            range_end: &prefix_end(&self.prefix),
            start_revision: resume_at.get(),
            prev_kv: self.is_kubernetes,
            progress_notify: false,
            own_stream: self.is_kubernetes,
        };
        let (on_event, next) = (on_event.clone(), resume_at.clone());
        let deliver = move |event: &Event<'_>| {
            next.set(event.revision + 1);
            on_event(event);
        };
        let watch = self.link.connection().await.watch(&options, deliver).await?;
        if resume_at.get() == 0 {
            resume_at.set(watch.created_revision() + 1);
        }
        Ok(watch)
    }
}
