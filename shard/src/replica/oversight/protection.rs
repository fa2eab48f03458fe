//! The default keyspace's part in extending its authentication to the other groups: it serves `cluster upgrade`,
//! and responds to a change only when they have followed it.
//!
//! Invariants:
//! - An upgrade shuts out no client of a keyspace that the operator has not named.
//! - When a change of the authentication, of root's password or of a mark has succeeded, it is in the log of
//!   every group, except those that have failed on this member.
//!
//! Source: docs/design/security.md.

use std::collections::{BTreeMap, BTreeSet};

use api::keyspace::HostedId;
use api::status::{Code, Status};
use api::{ClusterVersion, Command, protection};
use net::etcd::proto::corestonepb::group_summary::{Protection, State};
use net::etcd::proto::corestonepb::{GroupSummary, UpgradeRequest};

use crate::call::{KeyspaceResponse, Origin, Outcome, ProposalClass, Unavailable};
use crate::catalog::ClusterAuth;
use crate::replica::Replica;
use crate::replica::state::context::Context;
use crate::replica::state::identity::Identity;
use crate::replica::write::propose::encoded;

/// The most responses that wait for the other groups. A further change gets a timeout, although it was made.
const UNFOLLOWED_MAX: usize = 256;
/// The most keyspaces of each kind that a refusal names.
const NAMED_MAX: usize = 32;

/// Why an upgrade needs a decision on a keyspace, and what the operator can do.
type Concern = (&'static str, &'static str);
const OPEN: Concern = (
    "Open",
    "give each a root with `keyspace reset-root`, or name it in --keep-open or --inherit-root",
);
const FORMER: Concern = (
    "With a former password of the cluster's root",
    "give each its own with `keyspace reset-root`, or name it in --inherit-root",
);
const UNKNOWN: Concern = (
    "Not serving on this member",
    "try again when `cluster check` passes, or name each in --inherit-root; --keep-open also takes one that \
     was created without a root",
);

impl Replica {
    /// Proposes the entry that switches to the newest version and makes the other keyspaces follow. Of two
    /// entries, the first could be lost on its way to the leader.
    #[cold]
    pub(in crate::replica) fn upgrade(&mut self, origin: Origin, request: &UpgradeRequest) {
        const { assert!(matches!(ClusterVersion::NEWEST, ClusterVersion::V15)) };
        let cx = &mut self.cx;
        if cx.engine.is_followed() {
            return self.respond_once_followed(origin, Outcome::Upgraded(ClusterVersion::NEWEST));
        }
        if let Err(why) = self.membership.versions.check_members(cx) {
            return cx.fail(origin, why);
        }
        cx.summary.add_created(&cx.config, cx.engine.keyspaces());
        let open = match keyspaces_to_mark(cx, request) {
            Ok(open) => open,
            Err(status) => {
                return cx.respond(origin, Outcome::Keyspace(KeyspaceResponse::Failed(status)));
            }
        };
        let begin = encoded(&Command::Protection(protection::Protection::Begin { open }.into()));
        self.writes.submit(cx, origin, begin, ProposalClass::ClusterUpgrade, &Identity::Member);
    }

    /// Sends the response to an applied entry once no other group has yet to follow it.
    #[cold]
    pub(in crate::replica) fn respond_once_followed(&mut self, origin: Origin, outcome: Outcome) {
        let (cx, unfollowed) = (&mut self.cx, &mut self.oversight.unfollowed);
        cx.summary.add_created(&cx.config, cx.engine.keyspaces());
        if crate::call::error_status(&outcome).is_some() || is_followed_by_all(cx) {
            return cx.respond(origin, outcome);
        }
        if UNFOLLOWED_MAX <= unfollowed.len() {
            return cx.fail(origin, Unavailable::TimedOut);
        }
        unfollowed.push((origin, outcome, cx.request_deadline_us()));
        self.wake_oversight();
    }

    pub(super) fn release_followed(&mut self) {
        let (cx, unfollowed) = (&mut self.cx, &mut self.oversight.unfollowed);
        if !unfollowed.is_empty() && is_followed_by_all(cx) {
            unfollowed.drain(..).for_each(|(origin, outcome, _)| cx.respond(origin, outcome));
        }
        let overdue = unfollowed.partition_point(|(.., at_us)| *at_us <= cx.step.now_us());
        unfollowed.drain(..overdue).for_each(|(origin, ..)| cx.fail(origin, Unavailable::TimedOut));
    }
}

fn is_followed_by_all(cx: &Context) -> bool {
    let auth = ClusterAuth::of(&cx.engine);
    cx.summary.reported().skip(1).all(|group| {
        let rule = auth.rule_for(cx.engine.policies().get(&group.keyspace));
        let has_followed =
            |rule| (group.rule, group.root_revision) == (rule as i32, auth.root_revision);
        rule.is_none_or(has_followed) || is_absent(group)
    })
}

/// Whether this member will learn nothing of a group: it has failed here, or is only a name in the flags.
fn is_absent(group: &GroupSummary) -> bool {
    let is_unheard_of = group.leader == 0 && group.voters.is_empty();
    group.state() == State::Failed || (is_unheard_of && HostedId::from_group(group.id).is_none())
}

/// The keyspaces that an upgrade marks open, with the indexes of their creation.
///
/// # Errors
/// The request leaves out a keyspace whose clients the upgrade could shut out.
fn keyspaces_to_mark(cx: &Context, request: &UpgradeRequest) -> Result<Vec<(String, u64)>, Status> {
    let auth = ClusterAuth::of(&cx.engine);
    let (mut open, mut undecided) = (BTreeMap::new(), BTreeMap::<_, BTreeSet<&str>>::new());
    for group in cx.summary.reported().skip(1) {
        let (name, record) = (&group.keyspace, cx.engine.keyspace(&group.keyspace));
        let inherited = record.and_then(|record| record.root_password_hash.as_deref());
        let is_former = inherited.is_some_and(|it| !it.is_empty() && it != auth.root_password_hash);
        let concern = match group.protection() {
            Protection::Off if auth.is_enabled => OPEN,
            Protection::Unknown if auth.is_enabled => UNKNOWN,
            Protection::InheritedRoot | Protection::Unknown if is_former => FORMER,
            _ => continue,
        };
        // One that was created with a root is probably protected, and the mark would open it.
        let may_be_open = concern == OPEN || (concern == UNKNOWN && inherited.is_none());
        if may_be_open && request.keep_open.binary_search(name).is_ok() {
            open.insert(name.clone(), record.map_or(0, |record| record.created_index));
        } else if request.inherit_root.binary_search(name).is_err() {
            undecided.entry(concern).or_default().insert(name);
        }
    }
    if undecided.is_empty() {
        return Ok(open.into_iter().collect());
    }
    let mut message =
        "corestone: the cluster was not upgraded, because that would shut out the clients of \
                       some keyspaces."
            .to_owned();
    for ((what, remedy), names) in undecided {
        let shown = Vec::from_iter(names.iter().copied().take(NAMED_MAX)).join(", ");
        let more = if NAMED_MAX < names.len() { " and more" } else { "" };
        message += &format!(" {what}: {shown}{more}; {remedy}.");
    }
    Err(Status::new(Code::FailedPrecondition, message))
}
