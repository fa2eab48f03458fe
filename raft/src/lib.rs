//! Raft consensus as a pure state machine. One [`RaftNode`] is one replica of one group.
//!
//! The crate does no I/O, reads no clock and defines no encoding. The caller provides storage,
//! transport and ticks.
//!
//! # Driving a node
//! In each pass of its event loop, the caller gives the node its inputs in this order:
//! [`RaftNode::step`] for messages, [`RaftNode::propose`], [`RaftNode::read_index`], and
//! [`RaftNode::tick`] last. Then, while [`RaftNode::has_ready`], the caller has
//! [`RaftNode::ready`] fill a [`Ready`], a batch of work, and handles it as follows.
//!
//! 1. **Persist** `hard_state`, `snapshot` and `entries`, in this order or atomically. Persist
//!    successive Readys in order. An entry replaces the stored entries at its index and after it. A
//!    snapshot replaces everything before it. Once a Ready and all earlier ones are synced, call
//!    [`RaftNode::persisted`] with its number. Several Readys may be outstanding. A failed sync
//!    must end the process.
//! 2. **Send** `messages_now` immediately, in parallel with the write. Send
//!    `messages_after_persist` only after calling `persisted` for that Ready, so a crash before
//!    then drops them. Any message may be lost, duplicated or reordered. A [`Body::Snapshot`]
//!    message is special: copy the checkpoint that it names (see step 6) to the receiver, call
//!    [`RaftNode::report_snapshot`], and have the receiver `step` the message once it holds the
//!    data.
//! 3. **Install** `snapshot` before applying any later entry. If a snapshot message was stepped and
//!    no Ready carries it, Raft does not need the data. A caller that installs it anyway, because
//!    its own state is corrupt, calls [`RaftNode::snapshot_adopted`].
//! 4. **Apply** `committed` in order, whether or not the entries are durable locally. Call
//!    [`RaftNode::apply_configuration`] for each [`EntryKind::ConfigChange`] that the state machine
//!    accepts, and then [`RaftNode::applied`]. Store the applied index with the state, so that each
//!    entry is applied once.
//! 5. **Serve** each read in `read_states` once its index has been applied, and retry those in
//!    `reads_lost`. When `soft_state` changes, also retry those whose index is above `commit`, since
//!    the next leader's log may never reach it.
//!    A proposal may still commit after a change of leader. Its outcome is known when
//!    an entry is applied at its index: it succeeded only if that entry has the proposal's term.
//! 6. **Checkpoint** the state from time to time, by writing it to disk. Report each durable
//!    checkpoint with [`RaftNode::checkpointed`], then free memory with [`RaftNode::compact_log`].
//!
//! After a restart, sync the recovered data once, because what recovery reads may not be durable
//! yet. Then pass the newest hard state, checkpoint and entries to [`RaftNode::new`], with a higher
//! incarnation (a durable count of starts) than any before. Messages from or to an earlier
//! incarnation must not reach `step`.
//!
//! A group with one voter needs no special handling. After `campaign()`, the node becomes leader
//! once its term and vote are persisted, and each entry commits once it is persisted.
//!
//! README.md in this crate's folder describes the modules and tests.
#![forbid(unsafe_code)]

mod ballot;
mod config;
mod disk_monitor;
mod error;
mod leader_transfer;
mod log;
mod membership;
mod message;
mod node;
mod outbox;
mod progress;
pub mod quorum;
mod read_index;
mod ready;
mod recovery;
mod status;
mod thrifty;
mod timers;
mod types;
mod unstable;
mod validate;

pub use config::Config;
pub use error::{
    CampaignError, ChangeError, LogError, ProposeError, ReadError, StartError, StepError,
    TransferError,
};
pub use membership::{ChangeStep, ConfigurationChange, Transition};
pub use message::{AppendOutcome, Body, CampaignCause, Message, Verdict};
pub use node::RaftNode;
pub use progress::{ProgressState, SnapshotOutcome};
pub use quorum::MEMBERS_COUNT_MAX;
pub use ready::Ready;
pub use recovery::{RecoveryReport, RecoveryStage};
pub use status::{PeerStatus, Status};
pub use thrifty::CommitNoticeMode;
pub use types::{
    Configuration, DiskHealth, ENTRY_OVERHEAD_BYTES, Entry, EntryId, EntryKind, HardState,
    INDEX_MAX, Index, LocalHealth, ReadState, ReadyNumber, ReplicaId, Restored, Role, Snapshot,
    SoftState, TERM_MAX, Term,
};
