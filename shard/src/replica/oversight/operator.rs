//! Serves the operator's calls about one group. The default keyspace has checked the caller, and passes
//! the call to that group on this member.
//!
//! Invariant: the group never sees the operator's credentials.

use api::{Command, Reject};
use engine::auth::ROOT;
use net::etcd::proto::corestonepb::{AccessResponse, CoreStatus, KeyspaceStatusResponse};

use crate::call::{
    GroupAction, GroupCall, KeyspaceCall, KeyspaceResponse, Origin, Outcome, ProposalClass,
};
use crate::replica::Replica;
use crate::replica::auth::isolation::root_password;
use crate::replica::state::identity::Identity;
use crate::replica::write::propose::encoded;

impl Replica {
    #[cold]
    #[inline(never)]
    pub(in crate::replica) fn serve_operator(
        &mut self,
        origin: Origin,
        mut call: Box<GroupCall>,
        identity: &Identity,
    ) {
        if origin.replica_slot().is_some() {
            return self.act_for_operator(origin, call.action);
        }
        let cx = &mut self.cx;
        if let GroupAction::Access(ticket) = &mut call.action {
            let Some(user) = identity.user().filter(|_| cx.rules().is_enabled()) else {
                return cx.respond(origin, Outcome::Refused(Reject::AuthNotEnabled));
            };
            ticket.holder = format!("operator:{user:.64}");
        }
        let group = match cx.engine.keyspace(&call.name) {
            Some(record) => record.groups().nth(call.shard as usize).map(|id| id.group()),
            None if call.shard != 0 => None,
            None => cx.config.keyspaces.iter().find(|it| it.name == call.name).map(|it| it.group),
        };
        cx.summary.add_created(&cx.config, cx.engine.keyspaces());
        match group {
            Some(group) => self.pass_to_group(origin, group, KeyspaceCall::Group(call)),
            None => cx.respond(origin, Outcome::Refused(Reject::KeyspaceNotFound)),
        }
    }

    fn act_for_operator(&mut self, origin: Origin, action: GroupAction) {
        let cx = &self.cx;
        let shards = cx.config.hosted.as_ref().map_or(1, |it| it.keyspace.options.shards.into());
        let is_fixed = cx.config.follows_default() && cx.config.hosted.is_none();
        let fixed_urls = if is_fixed { cx.config.client_urls.clone() } else { Vec::new() };
        let response = match action {
            GroupAction::Status => KeyspaceResponse::Status(Box::new(KeyspaceStatusResponse {
                shards,
                is_auth_enabled: cx.rules().is_enabled(),
                root_password: root_password(cx).into(),
                core: Some(CoreStatus {
                    number: cx.config.core.0.into(),
                    busy_percent: cx.memory.shared.census.awake_percent(cx.config.core),
                }),
                policy: Some(self.policy_status(self.limited_users())),
                fixed_urls,
            })),
            GroupAction::Access(ticket) => {
                self.auth
                    .tickets
                    .add(ticket, cx.step.now_us() + cx.config.clients.auth_token_ttl_us);
                KeyspaceResponse::Access(Box::new(AccessResponse { shards, fixed_urls }))
            }
            // The role is for the certificate alone, and not for those who know that user's password.
            GroupAction::ResetRoot(root)
                if root.common_name != ROOT
                    && cx
                        .rules()
                        .users()
                        .get(&*root.common_name)
                        .is_some_and(|user| !user.password_hash.is_empty()) =>
            {
                return self.cx.respond(origin, Outcome::Refused(Reject::UserExists));
            }
            GroupAction::ResetRoot(root) => {
                let (command, class) =
                    (encoded(&Command::RootReset(root.into())), ProposalClass::Other);
                return self.writes.submit(&mut self.cx, origin, command, class, &Identity::Member);
            }
        };
        self.cx.respond(origin, Outcome::Keyspace(response));
    }
}
