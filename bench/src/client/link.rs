//! Joins a protocol session to its socket and to the tasks that call through it.
//!
//! Callers encode their requests into the session and wake the connection's task. That task runs
//! after every caller that was already runnable, so one write carries all their requests.
//!
//! Invariants:
//! - The state is never borrowed across an `await`.
//! - Once the link has failed, every call and watch has ended and the socket closes.
//! - Calls beyond the server's limit wait, in the order of their arrival.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Instant;

use net::grpc::status::RESOURCE_EXHAUSTED;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use super::calls::{CallId, Calls};
use super::dial::{Socket, Transport};
use super::error::CallError;
use super::model::{Reply, Request, WatchOptions};
use super::session::{Session, WatchId};
use super::watcher::Watcher;

/// The most that one connection reads before the thread's other sockets get a turn.
const READ_SIZE_BYTES: usize = 256 * 1024;

thread_local! {
    /// Shared by the thread's connections, so that it stays in the CPU's cache.
    static READ_BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_SIZE_BYTES]);
}

pub(super) struct Link {
    state: RefCell<State>,
    /// The number of callers that wait for `turn`.
    queued: Cell<usize>,
    turn: Notify,
}

struct State {
    session: Box<dyn Session>,
    calls: Calls,
    /// Wakes the connection's task; `None` if it is already runnable.
    driver: Option<Waker>,
    failure: Option<CallError>,
}

impl State {
    fn wake_driver(&mut self) {
        if let Some(driver) = self.driver.take() {
            driver.wake();
        }
    }

    fn check(&self) -> Result<(), CallError> {
        match (&self.failure, self.session.refusal()) {
            (Some(error), _) => Err(error.clone()),
            (None, Some(reason)) => Err(CallError::Broken(reason.to_owned())),
            (None, None) => Ok(()),
        }
    }

    /// Whether a call may start now. It is an error if waiting would not help.
    fn has_capacity(&self) -> Result<bool, CallError> {
        self.check()?;
        let has_capacity = 0 < self.session.capacity();
        if !has_capacity && self.session.is_open() && self.calls.unfinished() == 0 {
            let message = "the server allows no more streams on this connection; use more \
                           connections, or raise its --max-concurrent-streams";
            return Err(CallError::status(RESOURCE_EXHAUSTED, message));
        }
        Ok(has_capacity)
    }
}

impl Link {
    /// Starts the connection's task on the current `LocalSet`.
    pub fn spawn(
        socket: Box<dyn Socket>,
        transport: Transport,
        session: Box<dyn Session>,
    ) -> Rc<Link> {
        let state = State { session, calls: Calls::default(), driver: None, failure: None };
        let link =
            Rc::new(Link { state: RefCell::new(state), queued: Cell::new(0), turn: Notify::new() });
        let driver = Driver { link: link.clone(), socket, transport, output: Vec::new(), sent: 0 };
        tokio::task::spawn_local(driver.run());
        link
    }

    pub fn is_broken(&self) -> bool {
        self.state.borrow().check().is_err()
    }

    /// Ends every call and watch with `reason`, unless the link has already failed.
    pub fn fail(&self, reason: String) {
        let state = &mut *self.state.borrow_mut();
        if state.failure.is_none() {
            let error = state.failure.insert(CallError::Broken(reason));
            state.session.fail(error, &mut state.calls);
            state.wake_driver();
            self.turn.notify_waiters();
        }
    }

    pub fn set_token(&self, token: &[u8]) {
        self.state.borrow_mut().session.set_token(token);
    }

    /// Waits until the handshake is complete and the server accepts another call.
    pub async fn admit(&self) -> Result<(), CallError> {
        if self.state.borrow().has_capacity()? && self.queued.get() == 0 {
            return Ok(());
        }
        let _queued = Queued::new(self);
        loop {
            self.turn.notified().await;
            if self.state.borrow().has_capacity()? {
                return Ok(());
            }
        }
    }

    /// Sends a request and waits for its result. Dropping the future cancels the call.
    pub async fn call(&self, request: &Request<'_>) -> Result<Reply, CallError> {
        self.admit().await?;
        self.start(request).await
    }

    fn start(&self, request: &Request<'_>) -> InFlight<'_> {
        let state = &mut *self.state.borrow_mut();
        let call = state.calls.begin();
        let number = state.session.start(request, call).unwrap_or_else(|error| {
            state.calls.finish(call, Err(error));
            0
        });
        state.wake_driver();
        InFlight { link: self, call: Some(call), number }
    }

    pub async fn watch(
        &self,
        options: &WatchOptions<'_>,
        watcher: Rc<Watcher>,
    ) -> Result<WatchId, CallError> {
        self.admit().await?;
        let mut state = self.state.borrow_mut();
        state.wake_driver();
        state.session.watch(options, watcher)
    }

    pub fn request_progress(&self, watch: WatchId) {
        let mut state = self.state.borrow_mut();
        state.session.request_progress(watch);
        state.wake_driver();
    }

    pub fn unwatch(&self, watch: WatchId) {
        let mut state = self.state.borrow_mut();
        state.session.unwatch(watch);
        state.wake_driver();
    }

    /// Wakes as many queued callers as can proceed or must fail.
    fn release_queued(&self) {
        if self.queued.get() == 0 {
            return;
        }
        let state = self.state.borrow();
        match state.has_capacity() {
            Ok(_) => {
                (0..self.queued.get().min(state.session.capacity()))
                    .for_each(|_| self.turn.notify_one());
            }
            Err(_) => self.turn.notify_waiters(),
        }
    }
}

/// A caller's place in the queue. Entering and leaving make the connection's task look at the
/// queue again.
struct Queued<'a>(&'a Link);

impl Queued<'_> {
    fn new(link: &Link) -> Queued<'_> {
        link.queued.set(link.queued.get() + 1);
        link.state.borrow_mut().wake_driver();
        Queued(link)
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.queued.set(self.0.queued.get() - 1);
        self.0.state.borrow_mut().wake_driver();
    }
}

/// The future of a call that has been queued for sending.
struct InFlight<'a> {
    link: &'a Link,
    /// `None` once the result has been taken.
    call: Option<CallId>,
    number: u64,
}

impl Future for InFlight<'_> {
    type Output = Result<Reply, CallError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let call = self.call.expect("a finished future is not polled");
        let result = ready!(self.link.state.borrow_mut().calls.poll(call, context.waker()));
        self.call = None;
        Poll::Ready(result)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let Some(call) = self.call else { return };
        let state = &mut *self.link.state.borrow_mut();
        if state.calls.abandon(call) {
            state.session.cancel(self.number, &mut state.calls);
            state.wake_driver();
        }
    }
}

/// The connection's task.
struct Driver {
    link: Rc<Link>,
    socket: Box<dyn Socket>,
    transport: Transport,
    /// The bytes being written. The socket has taken the first `sent`.
    output: Vec<u8>,
    sent: usize,
}

impl Driver {
    async fn run(mut self) {
        loop {
            match poll_fn(|context| self.poll_round(context)).await {
                Ok(()) => tokio::task::yield_now().await,
                Err(reason) => return self.link.fail(reason),
            }
        }
    }

    /// Reads and writes what the socket allows. Returns `Ok` if it left input unread, and otherwise
    /// is pending until it fails.
    fn poll_round(&mut self, context: &mut Context<'_>) -> Poll<Result<(), String>> {
        self.link.state.borrow_mut().driver = Some(context.waker().clone());
        if let Some(error) = &self.link.state.borrow().failure {
            return Poll::Ready(Err(error.to_string()));
        }
        let read = self.poll_read(context)?;
        if let Poll::Ready(Err(error)) = self.poll_write(context) {
            // The server may have said why it closed the connection, as in a TLS alert.
            let _: Poll<()> = self.poll_read(context)?;
            return Poll::Ready(Err(self.explain(&error)));
        }
        self.link.release_queued();
        read.map(Ok)
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Result<(), String>> {
        READ_BUFFER.with_borrow_mut(|buffer| {
            let mut read_bytes = 0;
            while read_bytes < READ_SIZE_BYTES {
                let mut buffer = ReadBuf::new(buffer);
                ready!(Pin::new(&mut self.socket).poll_read(context, &mut buffer))
                    .map_err(|error| self.explain(&error))?;
                if buffer.filled().is_empty() {
                    return Poll::Ready(Err(self.explain(&io::ErrorKind::UnexpectedEof.into())));
                }
                read_bytes += buffer.filled().len();
                self.feed(buffer.filled())?;
            }
            Poll::Ready(Ok(()))
        })
    }

    fn feed(&self, bytes: &[u8]) -> Result<(), String> {
        let state = &mut *self.link.state.borrow_mut();
        state.session.feed(bytes, Instant::now(), &mut state.calls).map_err(|error| match error {
            CallError::Malformed(_) if !state.session.is_open() => {
                format!("the server speaks another protocol; {}", self.transport.mismatch_remedy())
            }
            error => error.to_string(),
        })
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            if self.sent == self.output.len() {
                self.output.clear();
                self.sent = 0;
                let empty = std::mem::take(&mut self.output);
                self.output = self.link.state.borrow_mut().session.take_output(empty);
                if self.output.is_empty() {
                    return Pin::new(&mut self.socket).poll_flush(context);
                }
            }
            let unsent = &self.output[self.sent..];
            match ready!(Pin::new(&mut self.socket).poll_write(context, unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                size => self.sent += size,
            }
        }
    }

    fn explain(&self, error: &io::Error) -> String {
        if self.link.state.borrow().session.is_open() {
            Transport::explain_loss(error)
        } else {
            self.transport.explain_handshake(error)
        }
    }
}
