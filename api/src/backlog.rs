//! The refusals with which a *backlog* of jobs stops a queue's producers, while its consumers empty it.
//!
//! Source: docs/design/coordination.md.

use crate::status::{Code, Status};

/// What every refusal of a producer begins with. The clients recognize it by this text.
pub const PAUSED: &str = "corestone: appends are paused";

/// The store is nearly full, and compacts automatically.
pub const NEAR_QUOTA: Status = Status::fixed(
    Code::ResourceExhausted,
    "corestone: appends are paused, because the store is near its quota or a disk is nearly full; \
     wait until consumers have finished some jobs, or add space",
);

/// The store is nearly full, and finished jobs keep their space.
pub const NEAR_QUOTA_UNCOMPACTED: Status = Status::fixed(
    Code::ResourceExhausted,
    "corestone: appends are paused, because the store is near its quota or a disk is nearly full; \
     finished jobs keep their space until you run `corestone ctl compaction`, or set \
     --auto-compaction-retention",
);

/// The keyspace or the user is near its limit on keys.
pub const NEAR_KEY_LIMIT: Status = Status::fixed(
    Code::ResourceExhausted,
    "corestone: appends are paused, because the keyspace or the user is near its --max-keys; wait \
     until consumers have finished some jobs, or raise that limit",
);

/// Even a consumer is refused.
pub const FAR_BEYOND_KEY_LIMIT: Status = Status::fixed(
    Code::ResourceExhausted,
    "corestone: the keyspace or the user has more than twice its --max-keys, so not even a consumer \
     may add keys; delete some, or raise that limit",
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_refusal_of_a_producer_can_be_recognized() {
        let statuses = [NEAR_QUOTA, NEAR_QUOTA_UNCOMPACTED, NEAR_KEY_LIMIT];
        assert!(statuses.iter().all(|status| status.message.starts_with(PAUSED)));
    }
}
