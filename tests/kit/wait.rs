//! Repeats a step until it succeeds, and fails the test with the last error once the time is over.

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// The longest wait for anything, on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Repeats `step` for up to [`TIMEOUT`], until it returns `true`, `Some` or `Ok`.
#[track_caller]
pub fn wait_for<A: Attempt>(what: &str, step: impl FnMut() -> A) -> A::Value {
    Wait::up_to(TIMEOUT).until(what, step)
}

/// A wait with a deadline or a pace of its own.
#[derive(Clone, Copy)]
pub struct Wait {
    timeout: Duration,
    interval: Duration,
}

impl Wait {
    pub const fn up_to(timeout: Duration) -> Wait {
        Wait { timeout, interval: Duration::from_millis(50) }
    }

    /// Sets the pause after a failed step.
    pub const fn every_ms(self, interval_ms: u64) -> Wait {
        Wait { interval: Duration::from_millis(interval_ms), ..self }
    }

    /// See [`wait_for`].
    #[track_caller]
    pub fn until<A: Attempt>(self, what: &str, mut step: impl FnMut() -> A) -> A::Value {
        match self.poll(|| step().into_result()) {
            Ok(value) => value,
            Err(error) => self.give_up(what, &error),
        }
    }

    /// Like [`Wait::until`], but other tasks run meanwhile, and the deadline ends a step that hangs.
    pub async fn until_async<A: Attempt>(
        self,
        what: &str,
        mut step: impl AsyncFnMut() -> A,
    ) -> A::Value {
        let mut last_error = None;
        let steps = async {
            loop {
                match step().await.into_result() {
                    Ok(value) => return value,
                    Err(error) => last_error = Some(error),
                }
                tokio::time::sleep(self.interval).await;
            }
        };
        let result = tokio::time::timeout(self.timeout, steps).await;
        result.unwrap_or_else(|_| self.give_up(what, &last_error))
    }

    /// Returns the first success, or else the error of the first step that begins after the deadline.
    pub fn poll<T, E>(self, mut step: impl FnMut() -> Result<T, E>) -> Result<T, E> {
        let began = Instant::now();
        loop {
            let is_last = self.timeout <= began.elapsed();
            let result = step();
            if result.is_ok() || is_last {
                return result;
            }
            std::thread::sleep(self.interval);
        }
    }

    #[track_caller]
    fn give_up(self, what: &str, error: &dyn Debug) -> ! {
        panic!("a wait timed out after {:?}: {what}; the last result: {error:?}", self.timeout)
    }
}

/// The result of one step.
pub trait Attempt {
    type Value;
    type Error: Debug;

    fn into_result(self) -> Result<Self::Value, Self::Error>;
}

impl Attempt for bool {
    type Value = ();
    type Error = bool;

    fn into_result(self) -> Result<(), bool> {
        self.then_some(()).ok_or(false)
    }
}

impl<T> Attempt for Option<T> {
    type Value = T;
    type Error = Option<()>;

    fn into_result(self) -> Result<T, Option<()>> {
        self.ok_or(None)
    }
}

impl<T, E: Debug> Attempt for Result<T, E> {
    type Value = T;
    type Error = E;

    fn into_result(self) -> Result<T, E> {
        self
    }
}
