//! Sorts more versions than fit in memory, with the help of a *spill file*: a temporary file that
//! belongs to one read.
//!
//! The engine does no I/O. The read hands its caller one [`SpillJob`] at a time, and cannot go on
//! sorting until it has the result.
//!
//! Invariant: the file may fail or return wrong bytes at any time. That never changes what the read
//! returns, only how long it takes.

mod merge;
mod run;
pub(super) mod sorter;

/// An operation on a spill file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpillJob {
    /// Add bytes at the end. The first such job creates the file.
    Append(Vec<u8>),
    /// Read bytes that were appended.
    Read {
        /// Where they begin.
        offset_bytes: u64,
        /// Their number.
        size_bytes: usize,
    },
}

/// The bytes that a job has read, if any, or the cause of its failure in words for the operator.
pub type SpillResult = Result<Vec<u8>, String>;

impl SpillJob {
    /// Performs the job on a file that is kept in memory, as in the simulator.
    pub fn perform_on_heap(self, file: &mut Vec<u8>) -> Vec<u8> {
        match self {
            SpillJob::Append(bytes) => {
                file.extend_from_slice(&bytes);
                Vec::new()
            }
            SpillJob::Read { offset_bytes, size_bytes } => {
                file[offset_bytes as usize..][..size_bytes].to_vec()
            }
        }
    }
}

/// The exchange between a read and the caller that performs its jobs.
#[derive(Clone, Debug, Default)]
pub struct SpillPort {
    state: State,
    /// The size of the buffer of the job in progress.
    size_bytes: usize,
}

#[derive(Clone, Debug, Default)]
enum State {
    /// The caller offers no file, or knows that it has failed.
    #[default]
    Closed,
    Idle,
    Requested(SpillJob),
    InFlight,
    Done(Vec<u8>),
    Failed(String),
}

impl SpillPort {
    /// Lets the read request jobs. Call this before its first slice.
    pub fn open(&mut self) {
        assert!(matches!(self.state, State::Closed));
        self.state = State::Idle;
    }

    /// The job to perform, if the last slice has requested one.
    pub fn take_job(&mut self) -> Option<SpillJob> {
        let State::Requested(job) = &mut self.state else { return None };
        let job = std::mem::replace(job, SpillJob::Append(Vec::new()));
        self.state = State::InFlight;
        Some(job)
    }

    /// Whether a job lacks its result.
    pub fn is_waiting(&self) -> bool {
        matches!(self.state, State::Requested(_) | State::InFlight)
    }

    /// Takes the result of the job.
    pub fn on_done(&mut self, result: SpillResult) {
        assert!(matches!(self.state, State::InFlight));
        self.size_bytes = result.as_ref().map_or(0, Vec::capacity);
        self.state = result.map_or_else(State::Failed, State::Done);
    }

    /// Returns the cause, once, if the read has given up its file.
    pub fn take_failure(&mut self) -> Option<String> {
        let State::Failed(cause) = &mut self.state else { return None };
        let cause = std::mem::take(cause);
        self.state = State::Closed;
        Some(cause)
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// Succeeds if a job may be requested, with the bytes that the last one has read.
    fn poll(&mut self) -> Result<Option<Vec<u8>>, Stop> {
        match &mut self.state {
            State::Idle => Ok(None),
            State::Requested(_) | State::InFlight => Err(Stop::Pending),
            State::Closed | State::Failed(_) => Err(Stop::NoFile),
            State::Done(bytes) => {
                let bytes = std::mem::take(bytes);
                (self.state, self.size_bytes) = (State::Idle, 0);
                Ok(Some(bytes))
            }
        }
    }

    fn request(&mut self, job: SpillJob) -> Stop {
        assert!(matches!(self.state, State::Idle));
        self.size_bytes = match &job {
            SpillJob::Append(bytes) => bytes.capacity(),
            SpillJob::Read { size_bytes, .. } => *size_bytes,
        };
        self.state = State::Requested(job);
        Stop::Pending
    }

    fn on_corrupt(&mut self) -> Stop {
        self.state = State::Failed("the file fails its checksum; check this disk".to_owned());
        Stop::NoFile
    }
}

/// Why the sorting does not go on now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// It needs another slice, or the result of a job.
    Pending,
    /// It needs a file and has none. This is final.
    NoFile,
}
