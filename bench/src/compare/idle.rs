//! Holds many connections open beside a load. Each has a watch on which nothing happens.
//! The load's CPU per operation includes what these connections cost meanwhile.
//!
//! Invariant: a window fails if the server has ended one of them, since it would then have been easier.

use std::sync::mpsc;
use std::thread::JoinHandle;

use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::client::{Connection, Watch, WatchOptions, block_on};
use crate::error::BenchError;
use crate::interrupt;
use crate::load::Plan;

/// The connections that are being opened at a time. More could overflow a server's listen queue.
const OPENING_MAX: usize = 64;

/// Idle connections on a thread of their own. Dropping this closes them.
pub(super) struct Idle {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Result<(), BenchError>>,
}

impl Idle {
    /// Returns once `count` connections to the members of `plan` have their watches.
    pub fn open(plan: &Plan, count: usize) -> Result<Idle, BenchError> {
        let ((ready, is_ready), (stop, is_stopped)) = (mpsc::channel(), oneshot::channel());
        let plan = plan.clone();
        let hold = async move || {
            let key = format!("{}idle", plan.data.prefix());
            let options = WatchOptions { key: key.as_bytes(), ..WatchOptions::default() };
            let mut watches = Vec::new();
            for connection in connect(&plan, count).await? {
                watches.push(connection.watch(&options, |_| {}).await?);
            }
            // Either fails only if the other thread has given up.
            let _ = ready.send(());
            let _ = is_stopped.await;
            match watches.iter().find_map(Watch::failure) {
                Some(error) => Err(BenchError::Call(format!("an idle watch ended: {error}"))),
                None => Ok(()),
            }
        };
        let idle = Idle { stop, thread: std::thread::spawn(move || block_on(hold())?) };
        match is_ready.recv() {
            Ok(()) => Ok(idle),
            Err(_) => Err(idle.close().expect_err("the thread ends early only with an error")),
        }
    }

    pub fn close(self) -> Result<(), BenchError> {
        drop(self.stop);
        self.thread.join().expect("the thread reports errors, it does not panic")
    }
}

/// Opens `count` connections, which are spread over the members of `plan`.
pub(super) async fn connect(plan: &Plan, count: usize) -> Result<Vec<Connection>, BenchError> {
    let (mut connections, mut endpoints) = (Vec::new(), plan.endpoints.iter().cycle());
    while connections.len() < count {
        interrupt::check()?;
        let mut opening = JoinSet::new();
        for endpoint in endpoints.by_ref().take(OPENING_MAX.min(count - connections.len())) {
            let (endpoint, security, protocol) =
                (endpoint.clone(), plan.security.clone(), plan.protocol);
            opening.spawn_local(async move {
                Connection::connect(&endpoint, &security, protocol).await
            });
        }
        let opened: Result<Vec<_>, _> = opening.join_all().await.into_iter().collect();
        connections.extend(opened?);
    }
    Ok(connections)
}
