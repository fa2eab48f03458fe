//! The traits that the released types implement, including the auto traits.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::{Add, Deref, DerefMut};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::str::FromStr;

use api::wire::{
    Malformed, Opcode, ServerIdentity, ServerLimits, WatchCreateRequest, WireResponseHeader,
};
use api::{EventListMark, Reject, ResponseSize};
use corestone_client::*;
use futures_util::Stream;

trait ThreadSafe {}
impl<T: Send + Sync + Unpin> ThreadSafe for T {}

trait AutoTraits {}
impl<T: ThreadSafe + UnwindSafe + RefUnwindSafe> AutoTraits for T {}

/// Requires the bounds in brackets of each type that follows them.
macro_rules! implemented {
    ($([$($bounds:tt)*] { $($type:ty),* $(,)? })*) => {$(
        const _: () = {
            fn require<'a, T: $($bounds)*>() {}
            fn check<'a>() {
                $(require::<$type>();)*
            }
        };
    )*};
}

implemented! {
    [AutoTraits] { Compare, LeaseKeeper, Pipeline }
    [Clone + Debug + Default + Eq + AutoTraits] {
        ClusterMember, DeleteRangeResponse, EventList, KvList, LeaseTimeToLive, MemberAdded,
        MemberStatus, PutResponse, RangeResponse, ServerIdentity, ShardMap, Txn<'a>, TxnRequest<'a>,
        TxnResponse, Versions, WatchRequest, ExtendedResponse, ExtendedTxn<'a>, Claimed,
    }
    [Clone + Debug + Default + ThreadSafe] { Options }
    [Clone + Debug + Eq + AutoTraits] {
        Answer, ClusterRequest<'a>, Credentials, Cursor, Error, Holder, KeyspaceInfo, LeaseState,
        Merged<String>, Request<'a>, RequestOp<'a>, Response<String>, ResponseOp, ServerHello,
        WatchMessage, Computed, ExtendedOp<'a>,
    }
    [Clone + Debug + ThreadSafe] { InOrder, ScopedOptions }
    [Clone + ThreadSafe] { Client, Consumer, Fenced, Session, ShardedClient }
    [Copy + Debug + AutoTraits] { CompareColumn<'a>, Completion<'a> }
    [Copy + Debug + Default + Eq + AutoTraits] {
        CompareResult, CompareTarget, DeleteRangeRequest<'a>, EventListMark, Guard<'a>,
        KeyValue<'a>, KeyspaceOptions, Operand<'a>, PutRequest<'a>, RangeRequest<'a>,
        ResponseHeader, ResponseSize, Retention, ServerLimits, SortOrder, SortTarget,
        WatchCreateRequest<'a>, WatchFilter, WireResponseHeader, ListRequest<'a>, ClaimRequest<'a>,
    }
    [Copy + Debug + Eq + AutoTraits] {
        Event<'a>, EventType, Granted, InvalidCursor, KeyspaceKind, Malformed, Opcode, Password<'a>,
        Reject, Retries, SubmitError,
    }
    [Send + Unpin] { Observer }
    [ThreadSafe] { Job, LockGuard, Permit, RangeStream, ShardedWatch, WatchStream }

    [Hash + Display + FromStr<Err = InvalidCursor>] { Cursor }
    [std::error::Error + Display] { Error }
    [FromIterator<Event<'a>>] { EventList }
    [From<RequestOp<'a>>] { ExtendedOp<'a> }
    [From<Txn<'a>>] { ExtendedTxn<'a> }
    [std::error::Error + Display] { InvalidCursor }
    [FromIterator<KeyValue<'a>>] { KvList }
    [std::error::Error + Display] { Malformed }
    [Deref<Target = String>] { Merged<String> }
    [Stream<Item = Result<Holder, Error>>] { Observer }
    [TryFrom<u8, Error = Malformed>] { Opcode }
    [Deref<Target = String>] { Response<String> }
    [Add<Output = ResponseSize>] { ResponseSize }
    [From<Options> + Deref<Target = Options> + DerefMut] { ScopedOptions }
    [Stream<Item = Result<(u16, WatchMessage), Error>>] { ShardedWatch }
    [From<TxnRequest<'a>>] { Txn<'a> }
    [Stream<Item = Result<WatchMessage, Error>>] { WatchStream }
}
