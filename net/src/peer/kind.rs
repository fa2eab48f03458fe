//! The table of peer message kinds: the number of each kind on the wire.
//!
//! Invariants:
//! - The meaning of a number never changes. A new or changed message gets a new row, and is sent
//!   only to a peer whose hello shows that it knows the message.
//!
//! Source: docs/format/peer.md.

use raft::Body;

use super::error::PeerError;
use super::message::PeerMessage;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// The kind of a peer message.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum MessageKind {
            $($(#[$doc])* $name = $number,)*
        }

        impl MessageKind {
            /// All kinds.
            pub const ALL: &'static [MessageKind] = &[$(MessageKind::$name,)*];

            pub(super) fn of_number(number: u8) -> Result<MessageKind, PeerError> {
                match number {
                    $($number => Ok(MessageKind::$name),)*
                    _ => Err(PeerError::Kind),
                }
            }
        }
    };
}

kinds! {
    /// Raft: pre-vote request.
    PreVoteRequest = 0x01,
    /// Raft: pre-vote response.
    PreVoteResponse = 0x02,
    /// Raft: vote request.
    VoteRequest = 0x03,
    /// Raft: vote response.
    VoteResponse = 0x04,
    /// Raft: entries to append.
    Append = 0x05,
    /// Raft: response to entries or to a snapshot.
    AppendResponse = 0x06,
    /// Raft: heartbeat.
    Heartbeat = 0x07,
    /// Raft: heartbeat response.
    HeartbeatResponse = 0x08,
    /// Raft: the leader offers a snapshot.
    Snapshot = 0x09,
    /// Raft: the receiver should start an election at once.
    TimeoutNow = 0x0a,
    /// Raft: request for a leadership transfer.
    TransferRequest = 0x0b,
    /// Raft: request for the commit index that a linearizable read must wait for.
    ReadIndexRequest = 0x0c,
    /// Raft: read index response.
    ReadIndexResponse = 0x0d,
    /// Raft: the receiver's term is stale.
    StaleTerm = 0x0e,
    /// Raft: a commit notice, which needs no response.
    Commit = 0x0f,
    /// Raft: a read index request whose sender counts towards the quorum.
    CountedReadRequest = 0x10,
    /// Raft: the receiver may commit entries once it has synced them.
    CommitOffer = 0x11,
    /// A forwarded proposal was not appended.
    NotAppended = 0x21,
    /// A forwarded proposal.
    Propose = 0x24,
    /// How soon a follower wants commit notices.
    CommitNoticeMode = 0x25,
    /// A request that only the leader can serve.
    LeaderRequest = 0x22,
    /// The leader's response to such a request.
    LeaderResponse = 0x23,
    /// A lease renewal whose caller the leader authorizes.
    Renewal = 0x26,
    /// A request to hold the writes for a cut, or its response.
    Hold = 0x27,
    /// Request for the newest checkpoint's meta page.
    MetaRequest = 0x30,
    /// The newest checkpoint's meta page.
    Meta = 0x31,
    /// Request for pages.
    PageRequest = 0x32,
    /// The requested pages.
    Pages = 0x33,
    /// Request for entries of the log.
    EntriesRequest = 0x34,
    /// The requested log entries.
    Entries = 0x35,
    /// The sender has a checkpoint.
    Checkpoint = 0x36,
    /// The sender's durable progress.
    Watermark = 0x37,
    /// The sender may have lost votes or entries and requests a recovery report.
    RecoveryRequest = 0x38,
    /// The response to a recovery request.
    RecoveryReport = 0x39,
    /// What the sender needs of the removal of compacted versions.
    Pin = 0x3a,
    /// Requests the states of the receiver's groups.
    SummaryRequest = 0x3b,
    /// The response to a summary request.
    Summary = 0x3c,
    /// The members from which the sender receives.
    Reach = 0x3d,
    /// How far the leader has applied the log.
    Applied = 0x3e,
    /// How large the store may become on the sender.
    Limit = 0x3f,
    /// A message of a connection that hosted groups share.
    Hosted = 0x40,
}

impl MessageKind {
    /// The kind of a message.
    pub fn of(message: &PeerMessage) -> MessageKind {
        match message {
            PeerMessage::Raft(message) => MessageKind::of_raft(&message.body),
            PeerMessage::Propose { .. } => MessageKind::Propose,
            PeerMessage::CommitNoticeMode { .. } => MessageKind::CommitNoticeMode,
            PeerMessage::NotAppended { .. } => MessageKind::NotAppended,
            PeerMessage::LeaderRequest { .. } => MessageKind::LeaderRequest,
            PeerMessage::LeaderResponse { .. } => MessageKind::LeaderResponse,
            PeerMessage::MetaRequest => MessageKind::MetaRequest,
            PeerMessage::Meta { .. } => MessageKind::Meta,
            PeerMessage::PageRequest { .. } => MessageKind::PageRequest,
            PeerMessage::Pages { .. } => MessageKind::Pages,
            PeerMessage::EntriesRequest { .. } => MessageKind::EntriesRequest,
            PeerMessage::Entries { .. } => MessageKind::Entries,
            PeerMessage::Checkpoint { .. } => MessageKind::Checkpoint,
            PeerMessage::Watermark(_) => MessageKind::Watermark,
            PeerMessage::RecoveryRequest => MessageKind::RecoveryRequest,
            PeerMessage::RecoveryReport(_) => MessageKind::RecoveryReport,
            PeerMessage::Pin(_) => MessageKind::Pin,
            PeerMessage::Limit(_) => MessageKind::Limit,
            PeerMessage::SummaryRequest { .. } => MessageKind::SummaryRequest,
            PeerMessage::Summary { .. } => MessageKind::Summary,
            PeerMessage::Renewal(_) => MessageKind::Renewal,
            PeerMessage::Hold(_) => MessageKind::Hold,
            PeerMessage::Reach { .. } => MessageKind::Reach,
            PeerMessage::Applied { .. } => MessageKind::Applied,
            PeerMessage::Hosted(_) => MessageKind::Hosted,
        }
    }

    fn of_raft(body: &Body) -> MessageKind {
        match body {
            Body::PreVoteRequest { .. } => MessageKind::PreVoteRequest,
            Body::PreVoteResponse { .. } => MessageKind::PreVoteResponse,
            Body::VoteRequest { .. } => MessageKind::VoteRequest,
            Body::VoteResponse { .. } => MessageKind::VoteResponse,
            Body::Append { .. } => MessageKind::Append,
            Body::AppendResponse { .. } => MessageKind::AppendResponse,
            Body::Heartbeat { .. } => MessageKind::Heartbeat,
            Body::HeartbeatResponse { .. } => MessageKind::HeartbeatResponse,
            Body::Snapshot { .. } => MessageKind::Snapshot,
            Body::TimeoutNow => MessageKind::TimeoutNow,
            Body::TransferRequest { .. } => MessageKind::TransferRequest,
            Body::ReadIndexRequest { is_counted: false, .. } => MessageKind::ReadIndexRequest,
            Body::ReadIndexRequest { is_counted: true, .. } => MessageKind::CountedReadRequest,
            Body::ReadIndexResponse { .. } => MessageKind::ReadIndexResponse,
            Body::StaleTerm => MessageKind::StaleTerm,
            Body::Commit { .. } => MessageKind::Commit,
            Body::CommitOffer { .. } => MessageKind::CommitOffer,
        }
    }
}
