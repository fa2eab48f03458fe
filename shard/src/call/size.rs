//! Measures the memory of calls, and of the responses that list what a replica keeps in memory.
//!
//! Invariant: the match over [`Call`] is exhaustive, so a new call does not compile without a size.

use api::allocated_bytes;

use super::{
    AuthCall, AuthResponse, Call, Claim, InsightCall, InsightResponse, KeyspaceCall,
    KeyspaceResponse, MemberChange, ObservedCall, Outcome, StandbyCall,
};

/// bcrypt reads 72 bytes. One more shows that a new password is too long.
const PASSWORD_BYTES_KEPT: usize = 73;
/// What a `Top` call holds in references to samples, at most.
const TOP_SAMPLES_BYTES: usize = 4 << 10;

pub(super) fn text_bytes(text: &String) -> usize {
    allocated_bytes(text.capacity())
}

pub(super) fn texts_bytes(texts: &[String]) -> usize {
    size_of_val(texts) + texts.iter().map(text_bytes).sum::<usize>()
}

impl Claim {
    /// The memory that the claim keeps allocated.
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Claim::Anonymous | Claim::Member => 0,
            Claim::Token(token) => allocated_bytes(token.len()),
            Claim::Certified(user) => allocated_bytes(user.len()),
            Claim::LoggedIn(login) => {
                size_of_val(&**login) + login.name.len() + text_bytes(&login.password_hash)
            }
        }
    }
}

impl Call {
    /// The memory that the call owns, besides the value itself.
    pub(crate) fn heap_bytes(&self) -> usize {
        match self {
            Call::Propose { command, .. } => allocated_bytes(command.capacity()),
            Call::Range(range) => allocated_bytes(range.keys.capacity()),
            // The cursor has its own charge.
            Call::NextChunk(_) => 0,
            Call::ReadTxn { command, .. } => allocated_bytes(command.capacity()),
            Call::WatchCreate(watch) => {
                allocated_bytes(watch.key.capacity())
                    + allocated_bytes(watch.range_end.capacity())
                    + allocated_bytes(watch.recipe_key.as_ref().map_or(0, |key| key.len()))
            }
            Call::Claimed(claim, call) => {
                claim.heap_bytes() + size_of::<Call>() + call.heap_bytes()
            }
            Call::Observed(observed) => size_of::<ObservedCall>() + observed.call.heap_bytes(),
            Call::Admin(read) => read.heap_bytes(),
            Call::Auth(call) => call.heap_bytes(),
            Call::Keyspace(call) => call.heap_bytes(),
            Call::Insight(call) => size_of::<InsightCall>() + call.heap_bytes(),
            Call::Standby(_) => size_of::<StandbyCall>(),
            Call::Health { skip_read_on, .. } => {
                allocated_bytes(skip_read_on.as_deref().map_or(0, size_of_val))
            }
            Call::MemberChange(
                MemberChange::Add { peer_urls, .. }
                | MemberChange::Join { peer_urls }
                | MemberChange::Update { peer_urls, .. },
            ) => texts_bytes(peer_urls),
            Call::MemberChange(MemberChange::Remove { .. } | MemberChange::Promote { .. })
            | Call::LeaseKeepAlive { .. }
            | Call::LeaseTimeToLive { .. }
            | Call::Status
            | Call::Defragment
            | Call::Downgrade(_)
            | Call::Hash
            | Call::HashKv { .. }
            | Call::Backup { .. }
            | Call::Cut(_)
            | Call::ClusterUpgrade
            | Call::MoveLeader { .. }
            | Call::WatchCancel { .. }
            | Call::WatchProgress(_)
            | Call::WatchCredit { .. }
            | Call::WatchStreamClosed
            | Call::Withdraw
            | Call::Abandon
            | Call::AbandonAll => 0,
        }
    }
}

impl AuthCall {
    fn heap_bytes(&self) -> usize {
        match self {
            AuthCall::Status | AuthCall::UserList | AuthCall::RoleList => 0,
            AuthCall::UserGet { name } | AuthCall::RoleGet { role: name } => text_bytes(name),
            AuthCall::UserAdd { name, password } => {
                text_bytes(name) + password.as_ref().map_or(0, text_bytes)
            }
            AuthCall::UserChangePassword { name, password }
            | AuthCall::Authenticate { name, password } => text_bytes(name) + text_bytes(password),
            AuthCall::Login { name, password, proof } => {
                text_bytes(name) + text_bytes(password) + proof.as_deref().map_or(0, size_of_val)
            }
        }
    }

    /// Frees the part of a password that has no effect.
    pub(crate) fn trim_password(&mut self) {
        if let AuthCall::UserAdd { password: Some(password), .. }
        | AuthCall::UserChangePassword { password, .. }
        | AuthCall::Authenticate { password, .. }
        | AuthCall::Login { password, .. } = self
            && let Some(kept) =
                (PASSWORD_BYTES_KEPT..password.len()).find_map(|it| password.get(..it))
        {
            *password = kept.to_owned();
        }
    }
}

impl KeyspaceCall {
    fn heap_bytes(&self) -> usize {
        match self {
            KeyspaceCall::Create { name, .. }
            | KeyspaceCall::Drop { name }
            | KeyspaceCall::Update { name, .. } => text_bytes(name),
            KeyspaceCall::Configure(_) | KeyspaceCall::Group(_) => {
                super::OPERATOR_CALL_SIZE_BYTES_MAX
            }
            KeyspaceCall::Upgrade(it) => {
                size_of_val(&**it) + texts_bytes(&it.keep_open) + texts_bytes(&it.inherit_root)
            }
            KeyspaceCall::List
            | KeyspaceCall::Summary
            | KeyspaceCall::Survey
            | KeyspaceCall::Disarm(_) => 0,
        }
    }
}

impl InsightCall {
    fn heap_bytes(&self) -> usize {
        match self {
            InsightCall::Usage { options, .. } => allocated_bytes(options.levels.prefix.capacity()),
            InsightCall::Top(query) => query.levels.prefix.capacity() + TOP_SAMPLES_BYTES,
            InsightCall::Overview => 0,
        }
    }
}

impl Outcome {
    /// The memory of the users, roles, alarms, members or keyspaces that a read has listed. A client
    /// cannot request these in pages.
    #[inline(never)]
    pub(crate) fn listing_bytes(&self) -> usize {
        let range_bytes = |key: &[u8], end: &[u8]| {
            2 * size_of::<Vec<u8>>() + allocated_bytes(key.len()) + allocated_bytes(end.len())
        };
        match self {
            Outcome::Auth(AuthResponse::Names { names, .. }) => texts_bytes(names),
            Outcome::Auth(AuthResponse::Permissions { permissions, .. }) => {
                permissions.iter().map(|((key, end), _)| range_bytes(key, end)).sum()
            }
            Outcome::Admin(response) => response.size().bytes,
            Outcome::Status(status) => {
                size_of_val(&status.alarms[..])
                    + status.history.as_ref().map_or(0, |ids| size_of_val(&ids.spans[..]))
            }
            Outcome::Keyspace(KeyspaceResponse::List(all)) => size_of_val(&all[..]),
            Outcome::Insight(response) => match &**response {
                InsightResponse::Overview(it) => {
                    let readable = it.readable.iter().map(|it| range_bytes(&it.start, &it.end));
                    it.user.len() + size_of_val(&it.keyspaces[..]) + readable.sum::<usize>()
                }
                InsightResponse::Usage(_) | InsightResponse::Top(_) => 0,
            },
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_password_is_cut_after_what_bcrypt_reads() {
        for (given, kept) in [(36, 36), (37, 37), (500_000, 37)] {
            let login = |count| AuthCall::Login {
                name: "a".into(),
                password: "é".repeat(count),
                proof: None,
            };
            let mut call = login(given);
            call.trim_password();
            assert!(call == login(kept) && call.heap_bytes() <= 128, "{given}");
        }
    }
}
