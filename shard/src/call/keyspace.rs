//! The calls that manage and describe a cluster's keyspaces (its independent stores), and their
//! responses. Only the default keyspace serves them, and all but `Summary` only to root.

use api::keyspace::{KeyspaceInfo, KeyspaceOptions, Retention, SettingsChange};
use api::policy::Configuration;
use api::status::Status;
use net::etcd::proto::corestonepb::{
    AccessResponse, DisarmRequest, KeyspaceStatusResponse, SummaryRequest, SummaryResponse,
    UpdateRequest, UpgradeRequest, update_request,
};

use super::GroupCall;

/// A request about the cluster's keyspaces. The replica validates it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyspaceCall {
    /// Create a keyspace. The response follows the catalog that lists it.
    Create {
        /// Its name.
        name: String,
        /// Its settings.
        options: KeyspaceOptions,
    },
    /// Delete a keyspace with all its data. The response follows the catalog that lacks it.
    Drop {
        /// Its name.
        name: String,
    },
    /// List the keyspaces, linearizably.
    List,
    /// Change a keyspace's settings. The response follows the catalog that has them.
    Update {
        /// Its name.
        name: String,
        /// The settings to change.
        change: SettingsChange,
    },
    /// Get the state of this member's groups.
    Summary,
    /// Get the state of all members' groups, with a proof that they are current.
    Survey,
    /// Clear an alarm of any group.
    Disarm(DisarmRequest),
    /// Change a keyspace's policy, and create or update it. The response follows the catalog.
    Configure(Box<Configuration>),
    /// Act on one group of any keyspace.
    Group(Box<GroupCall>),
    /// Upgrade the cluster. The request's names are sorted.
    Upgrade(Box<UpgradeRequest>),
}

impl KeyspaceCall {
    pub(crate) fn summary(request: SummaryRequest) -> KeyspaceCall {
        if request.survey { KeyspaceCall::Survey } else { KeyspaceCall::Summary }
    }

    pub(crate) fn update(request: UpdateRequest) -> KeyspaceCall {
        KeyspaceCall::Update { change: settings_of(&request), name: request.name }
    }
}

pub(super) fn settings_of(request: &UpdateRequest) -> SettingsChange {
    let amount = request.retention_amount;
    let retention = match request.retention() {
        update_request::Retention::Unchanged => None,
        update_request::Retention::Inherited => Some(Retention::Inherited),
        update_request::Retention::Unlimited => Some(Retention::Unlimited),
        update_request::Retention::Seconds => Some(Retention::Seconds(amount)),
        update_request::Retention::Revisions => Some(Retention::Revisions(amount)),
    };
    let quota_bytes = request.changes_quota.then_some(request.quota_bytes);
    SettingsChange { quota_bytes, retention }
}

/// The result of a [`KeyspaceCall`].
#[derive(Clone, Debug, PartialEq)]
pub enum KeyspaceResponse {
    /// The keyspace was created.
    Created(Box<KeyspaceInfo>),
    /// The keyspace was dropped or updated, or its alarm was cleared.
    Done,
    /// The states of the groups.
    Summary(SummaryResponse),
    /// A group's limits and their use.
    Status(Box<KeyspaceStatusResponse>),
    /// A group accepts a ticket.
    Access(Box<AccessResponse>),
    /// The default keyspace, and then the others in the order of their names.
    List(Vec<KeyspaceInfo>),
    /// The call was refused.
    Failed(Status),
}
