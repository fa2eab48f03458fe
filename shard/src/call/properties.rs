//! Classifies each kind of [`Call`] (a decoded client request) in one table: what its caller waits
//! for, whether it is a read, whether it needs credentials, and whether a Raft learner serves it.
//!
//! Invariant: the table is an exhaustive match, so a new call does not compile until it has a row.

use super::{AuthCall, Call, CutCall, GroupAction, InsightCall, KeyspaceCall};

/// What the caller of a [`Call`] waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// A log entry, which is authorized when it is applied.
    Write,
    /// Anything else that the replica sends back.
    Response,
    /// Nothing.
    Nothing,
}

/// Which state a read may be served from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// Whatever this member has applied.
    Serializable,
    /// A state that a read-index round has confirmed to be current.
    Linearizable,
}

/// How a call's credentials are treated while authentication is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Credentials {
    Required,
    /// None are needed, but a token that is sent must be valid.
    CheckedIfSent,
    Ignored,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Properties {
    pub need: Need,
    /// `Some` for a call that goes through the read queue.
    pub read: Option<Consistency>,
    pub credentials: Credentials,
    /// It gets exactly one response. Watch calls get notices instead.
    pub has_response: bool,
    pub is_served_by_learners: bool,
}

impl Properties {
    /// A call that the replica handles as soon as it arrives.
    const IMMEDIATE: Properties = Properties {
        need: Need::Response,
        read: None,
        credentials: Credentials::Required,
        has_response: true,
        is_served_by_learners: false,
    };

    /// A message about a stream that is already open.
    const STREAM: Properties = Properties {
        need: Need::Response,
        read: None,
        credentials: Credentials::Ignored,
        has_response: false,
        is_served_by_learners: true,
    };

    const fn read(serializable: bool) -> Properties {
        let consistency =
            if serializable { Consistency::Serializable } else { Consistency::Linearizable };
        Properties { read: Some(consistency), ..Properties::IMMEDIATE }
    }

    const fn on_learners(self, is_served_by_learners: bool) -> Properties {
        Properties { is_served_by_learners, ..self }
    }

    const fn with(self, credentials: Credentials) -> Properties {
        Properties { credentials, ..self }
    }
}

impl Call {
    #[inline]
    pub(crate) fn properties(&self) -> Properties {
        const SERIALIZABLE: Properties = Properties::read(true);
        const LINEARIZABLE: Properties = Properties::read(false);
        match self {
            Call::Claimed(_, call) => call.claimed_properties(),
            Call::Observed(observed) => observed.call.claimed_properties(),
            Call::Insight(call) => match **call {
                InsightCall::Usage { serializable, .. } => {
                    Properties::read(serializable).on_learners(serializable)
                }
                InsightCall::Top(_) | InsightCall::Overview => {
                    Properties::IMMEDIATE.on_learners(true)
                }
            },
            Call::Propose { .. } => Properties { need: Need::Write, ..Properties::IMMEDIATE },
            Call::Range(range) => {
                Properties::read(range.is_serializable()).on_learners(range.is_serializable())
            }
            Call::ReadTxn { serializable, .. } => Properties::read(*serializable),
            Call::Health { serializable, .. } => {
                Properties::read(*serializable).on_learners(true).with(Credentials::Ignored)
            }
            Call::LeaseKeepAlive { .. } | Call::LeaseTimeToLive { .. } => LINEARIZABLE,
            Call::Admin(read) => Properties::read(read.is_serializable()),
            Call::Hash | Call::HashKv { .. } => SERIALIZABLE,
            // The cursor has the revision and the authenticated caller.
            Call::NextChunk(_) => SERIALIZABLE.on_learners(true).with(Credentials::Ignored),
            Call::Backup { .. } => SERIALIZABLE.on_learners(true),
            // The random ID is the credential, because a download may outlast a token.
            Call::Cut(CutCall::Renew { .. }) => {
                Properties::IMMEDIATE.on_learners(true).with(Credentials::Ignored)
            }
            Call::Cut(_) => Properties::IMMEDIATE.on_learners(true),
            Call::Auth(call) => match call {
                AuthCall::Status => SERIALIZABLE.with(Credentials::CheckedIfSent),
                AuthCall::Authenticate { .. } => LINEARIZABLE.with(Credentials::Ignored),
                AuthCall::Login { .. } => LINEARIZABLE.with(Credentials::Ignored).on_learners(true),
                AuthCall::UserList
                | AuthCall::UserGet { .. }
                | AuthCall::RoleList
                | AuthCall::RoleGet { .. } => LINEARIZABLE,
                AuthCall::UserAdd { .. } | AuthCall::UserChangePassword { .. } => {
                    Properties::IMMEDIATE
                }
            },
            Call::Keyspace(KeyspaceCall::List) => LINEARIZABLE,
            Call::Status | Call::Keyspace(KeyspaceCall::Summary | KeyspaceCall::Survey) => {
                Properties::IMMEDIATE.on_learners(true)
            }
            // Unlike in etcd, because a learner's files have compacted values too.
            Call::Defragment => Properties::IMMEDIATE.on_learners(true),
            Call::Standby(_)
            | Call::Downgrade(_)
            | Call::MemberChange(_)
            | Call::ClusterUpgrade
            | Call::Keyspace(KeyspaceCall::Create { .. } | KeyspaceCall::Drop { .. })
            | Call::Keyspace(KeyspaceCall::Update { .. } | KeyspaceCall::Disarm(_))
            | Call::Keyspace(KeyspaceCall::Configure(_) | KeyspaceCall::Upgrade(_))
            | Call::MoveLeader { .. } => Properties::IMMEDIATE,
            Call::Keyspace(KeyspaceCall::Group(call)) => {
                Properties::IMMEDIATE.on_learners(!matches!(call.action, GroupAction::ResetRoot(_)))
            }
            Call::WatchCreate(_) => Properties { has_response: false, ..Properties::IMMEDIATE },
            Call::WatchCancel { .. } | Call::WatchProgress(_) => Properties::STREAM,
            Call::WatchCredit { .. }
            | Call::WatchStreamClosed
            | Call::Withdraw
            | Call::Abandon
            | Call::AbandonAll => Properties { need: Need::Nothing, ..Properties::STREAM },
        }
    }

    /// Keeps the recursion out of [`Call::properties`], so that it can be inlined.
    #[inline(never)]
    fn claimed_properties(&self) -> Properties {
        self.properties()
    }

    /// Whether the call gets exactly one response.
    #[inline]
    pub fn has_response(&self) -> bool {
        self.properties().has_response
    }

    /// Whether a learner serves the call.
    #[inline]
    pub fn is_served_by_learners(&self) -> bool {
        self.properties().is_served_by_learners
    }
}
