//! Finds out whether a command that ran out of time failed for lack of a quorum.

use std::time::Duration;

use corestone_client::ScopedOptions;
use corestone_client::identity::identify;
use tokio::time::timeout;

use super::connection::UNREACHABLE;

const SYMPTOMS: [&str; 3] = ["deadline exceeded", "timed out", "no leader"];
/// The most time that the question adds to a command that has failed.
const LIMIT: Duration = Duration::from_secs(2);

/// Returns the cause of the failure with this message, if no endpoint that responds has a leader.
pub(super) async fn cause_of(message: &str, options: &ScopedOptions) -> Option<String> {
    SYMPTOMS.iter().find(|symptom| message.contains(*symptom))?;
    // Only a login needs a quorum to connect. Asking a member that hangs would just delay the error.
    if options.credentials.is_none() && message.contains(UNREACHABLE) {
        return None;
    }
    let limit = LIMIT.min(options.connect_timeout / 2);
    let member = timeout(limit, Box::pin(identify(options))).await.ok()?.ok()?;
    member.lacks_leader.then(|| {
        format!(
            "no quorum: the member at {} has no leader; check that a majority of the members run and \
             can reach each other",
            member.address
        )
    })
}
