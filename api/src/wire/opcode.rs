//! The opcodes of the binary protocol. A response has its request's opcode with bit 7 set.

use super::error::Malformed;

macro_rules! opcodes {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// The kind of message that a frame carries.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        pub enum Opcode {
            $($(#[$doc])* $name = $number,)*
        }

        impl Opcode {
            /// Every opcode.
            pub const ALL: &'static [Opcode] = &[$(Opcode::$name,)*];
        }
    };
}

opcodes! {
    /// Client: opens the connection.
    Hello = 0x01,
    /// Client: checks that the server is alive. The session itself responds.
    Ping = 0x02,
    /// Client: authenticates the connection as a user.
    Authenticate = 0x03,
    /// Client: asks whether the member can serve each shard.
    Conditions = 0x04,
    /// Client: asks whether a shard's history contains a revision.
    History = 0x05,
    /// Client: gives up the read with this ID.
    Cancel = 0x06,
    /// Client: reads a range of keys.
    Range = 0x10,
    /// Client: writes one key.
    Put = 0x11,
    /// Client: deletes a range of keys.
    DeleteRange = 0x12,
    /// Client: runs a transaction.
    Txn = 0x13,
    /// Client: discards old revisions.
    Compact = 0x14,
    /// Client: reads a range of keys in chunks.
    RangeStream = 0x15,
    /// Client: allows a streamed range to send more bytes.
    RangeCredit = 0x16,
    /// Client: runs a transaction with computed puts or a fence.
    ExtendedTxn = 0x17,
    /// Client: lists one level of keys.
    List = 0x18,
    /// Client: takes a step towards raising a fence, or removes fences.
    Fence = 0x19,
    /// Client: creates a watch. The request's ID becomes the watch's ID.
    WatchCreate = 0x20,
    /// Client: cancels a watch.
    WatchCancel = 0x21,
    /// Client: requests a progress notification for a watch.
    WatchProgress = 0x22,
    /// Client: allows a watch to send more bytes.
    WatchCredit = 0x23,
    /// Client: grants a lease.
    LeaseGrant = 0x30,
    /// Client: revokes a lease.
    LeaseRevoke = 0x31,
    /// Client: renews a lease.
    LeaseKeepAlive = 0x32,
    /// Client: requests a lease's remaining time.
    LeaseTimeToLive = 0x33,
    /// Client: lists the leases.
    Leases = 0x34,
    /// Client: requests the member's status.
    Status = 0x40,
    /// Client: lists the members of the cluster.
    MemberList = 0x41,
    /// Client: adds a member.
    MemberAdd = 0x42,
    /// Client: removes a member.
    MemberRemove = 0x43,
    /// Client: replaces a member's peer URLs.
    MemberUpdate = 0x44,
    /// Client: promotes a learner to a voter.
    MemberPromote = 0x45,
    /// Client: transfers leadership.
    MoveLeader = 0x46,
    /// Client: requests the member's release and the cluster version.
    Versions = 0x47,
    /// Client: switches the cluster to the highest version that all members support.
    ClusterUpgrade = 0x48,
    /// Client: binds the connection to a keyspace.
    KeyspaceSelect = 0x50,
    /// Client: asks which member leads a shard.
    KeyspaceLeader = 0x51,
    /// Client: creates a keyspace.
    KeyspaceCreate = 0x52,
    /// Client: lists the keyspaces.
    KeyspaceList = 0x53,
    /// Client: deletes a keyspace.
    KeyspaceDrop = 0x54,
    /// Client: loads part of a backup into a keyspace that is being restored.
    KeyspaceImport = 0x55,
    /// Server: the response to `Hello`.
    HelloReply = 0x81,
    /// Server: the response to `Ping`.
    PingReply = 0x82,
    /// Server: the connection is authenticated.
    AuthenticateReply = 0x83,
    /// Server: the condition of each shard.
    ConditionsReply = 0x84,
    /// Server: the response to `History`.
    HistoryReply = 0x85,
    /// Server: the response to `Range`.
    RangeReply = 0x90,
    /// Server: the response to `Put`.
    PutReply = 0x91,
    /// Server: the response to `DeleteRange`.
    DeleteRangeReply = 0x92,
    /// Server: the response to `Txn`.
    TxnReply = 0x93,
    /// Server: the response to `Compact`.
    CompactReply = 0x94,
    /// Server: the last key-values of a streamed range.
    RangeStreamReply = 0x95,
    /// Server: key-values of a streamed range, after which more follow.
    RangeChunk = 0x96,
    /// Server: the response to `ExtendedTxn`.
    ExtendedTxnReply = 0x97,
    /// Server: the response to `List`.
    ListReply = 0x98,
    /// Server: the response to `Fence`.
    FenceReply = 0x99,
    /// Server: a watch was created.
    WatchCreated = 0xa0,
    /// Server: a watch has ended.
    WatchCanceled = 0xa1,
    /// Server: a watch has delivered everything up to a revision.
    WatchProgressed = 0xa2,
    /// Server: events of a watch.
    WatchEvents = 0xa4,
    /// Server: events of a revision that the watch's next message continues.
    WatchFragment = 0xa5,
    /// Server: the response to `LeaseGrant`.
    LeaseGrantReply = 0xb0,
    /// Server: the response to `LeaseRevoke`.
    LeaseRevokeReply = 0xb1,
    /// Server: the response to `LeaseKeepAlive`.
    LeaseKeepAliveReply = 0xb2,
    /// Server: the response to `LeaseTimeToLive`.
    LeaseTimeToLiveReply = 0xb3,
    /// Server: the IDs of all leases.
    LeasesReply = 0xb4,
    /// Server: the member's status.
    StatusReply = 0xc0,
    /// Server: the members of the cluster.
    MemberListReply = 0xc1,
    /// Server: a member was added.
    MemberAddReply = 0xc2,
    /// Server: a member was removed.
    MemberRemoveReply = 0xc3,
    /// Server: a member's peer URLs were replaced.
    MemberUpdateReply = 0xc4,
    /// Server: a learner was promoted.
    MemberPromoteReply = 0xc5,
    /// Server: leadership was transferred.
    MoveLeaderReply = 0xc6,
    /// Server: the member's versions.
    VersionsReply = 0xc7,
    /// Server: the member's versions after the switch.
    ClusterUpgradeReply = 0xc8,
    /// Server: the shard map of the selected keyspace.
    KeyspaceSelectReply = 0xd0,
    /// Server: the leader of a shard.
    KeyspaceLeaderReply = 0xd1,
    /// Server: a keyspace was created.
    KeyspaceCreateReply = 0xd2,
    /// Server: the keyspaces.
    KeyspaceListReply = 0xd3,
    /// Server: a keyspace was deleted.
    KeyspaceDropReply = 0xd4,
    /// Server: part of a backup was loaded.
    KeyspaceImportReply = 0xd5,
    /// Server: the request with this ID failed, or the connection failed if the ID is 0.
    Error = 0xf0,
    /// Server: asks the client to move to a new connection. This one keeps working meanwhile.
    Reconnect = 0xf1,
    /// Server: no request above the given ID will be executed on this connection.
    GoAway = 0xf2,
    /// Server: like `Error`, for a write that has been through the log. No other copy will fare differently.
    Settled = 0xf3,
    /// Server: a part of a request has arrived.
    Receiving = 0xf4,
}

/// A lookup table from number to opcode. It is used for every frame.
static BY_NUMBER: [Option<Opcode>; NUMBERS] = {
    let mut by_number = [None; NUMBERS];
    let mut at = 0;
    while at < Opcode::ALL.len() {
        by_number[Opcode::ALL[at] as usize] = Some(Opcode::ALL[at]);
        at += 1;
    }
    by_number
};

/// The number of values of a byte.
const NUMBERS: usize = 1 << 8;

impl TryFrom<u8> for Opcode {
    type Error = Malformed;

    #[inline]
    fn try_from(number: u8) -> Result<Opcode, Malformed> {
        BY_NUMBER[usize::from(number)].ok_or(Malformed::Opcode)
    }
}

impl Opcode {
    /// Whether this opcode starts a request, which has a new ID and gets exactly one response.
    pub fn opens_request(self) -> bool {
        !matches!(
            self,
            Opcode::Cancel
                | Opcode::RangeCredit
                | Opcode::WatchCancel
                | Opcode::WatchProgress
                | Opcode::WatchCredit
        ) && (self as u8) & SERVER_BIT == 0
    }

    /// Whether a request with this opcode may have a [stamp](crate::Stamp).
    #[inline]
    pub fn takes_stamp(self) -> bool {
        matches!(
            self,
            Opcode::Put
                | Opcode::DeleteRange
                | Opcode::Txn
                | Opcode::ExtendedTxn
                | Opcode::LeaseGrant
                | Opcode::LeaseRevoke
        )
    }

    /// Whether this opcode is the response to a request.
    pub fn is_reply(self) -> bool {
        let request = Opcode::try_from(self as u8 & !SERVER_BIT);
        (self as u8) & SERVER_BIT != 0 && request.is_ok_and(Opcode::opens_request)
    }
}

const SERVER_BIT: u8 = 0x80;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_has_a_response_and_every_number_round_trips() {
        for opcode in Opcode::ALL {
            assert_eq!(Opcode::try_from(*opcode as u8), Ok(*opcode));
            if opcode.opens_request() {
                let reply = Opcode::try_from(*opcode as u8 | SERVER_BIT).unwrap();
                assert!(reply.is_reply(), "{opcode:?} -> {reply:?}");
            }
        }
        assert_eq!(Opcode::try_from(0), Err(Malformed::Opcode));
        let known = (0..=u8::MAX).filter(|number| Opcode::try_from(*number).is_ok());
        assert_eq!(known.count(), Opcode::ALL.len());
        assert!(!Opcode::WatchCanceled.is_reply());
        assert!(!Opcode::Error.is_reply() && !Opcode::Put.is_reply());
    }
}
