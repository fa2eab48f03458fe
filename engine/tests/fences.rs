//! Directed tests of fences. `model.rs` compares random steps with the naive store.

use api::*;
use engine::command::import::{Finish, Record, begin_batch};
use engine::command::standby::Step;
use engine::mvcc::version::Position;

use crate::common::Replica;
use crate::computed::{is_permitted, upgraded, with_permissions};

const OLD: Fence<'static> = Fence { name: b"l/", create_revision: 5, lease: 1 };
/// After a restore, a later holder may have a lower revision.
const NEW: Fence<'static> = Fence { name: b"l/", create_revision: 3, lease: 2 };
const FENCED: Result<u64, Reject> = Err(Reject::Fenced);

fn run(replica: &mut Replica, command: &Command<'_>) -> Result<u64, Reject> {
    match replica.apply(command).response {
        Response::Rejected { reject, .. } => Err(reject),
        Response::Fence { number, .. } => Ok(number),
        _ => Ok(0),
    }
}

fn begin(replica: &mut Replica) -> u64 {
    run(replica, &Command::Fence(FenceRequest::Begin { name: OLD.name })).unwrap()
}

fn raise(replica: &mut Replica, fence: Fence<'_>, point: u64) -> Result<u64, Reject> {
    run(replica, &Command::Fence(FenceRequest::Raise { fence, point }))
}

fn raise_now(replica: &mut Replica, fence: Fence<'_>) -> Result<u64, Reject> {
    let point = begin(replica);
    raise(replica, fence, point)
}

fn remove(replica: &mut Replica, prefix: &[u8]) -> Result<u64, Reject> {
    run(replica, &Command::Fence(FenceRequest::Remove { prefix }))
}

fn verify(replica: &mut Replica, key: &[u8], create_revision: i64) -> Result<u64, Reject> {
    run(replica, &Command::Fence(FenceRequest::Verify { key, create_revision }))
}

fn fenced_write(fence: Fence<'_>) -> Command<'_> {
    let mut extended = ExtendedTxn::from(ExtendedOp::add("b", 1));
    extended.fence = Some(fence);
    Command::Extended(Box::new(extended))
}

fn may_write(replica: &mut Replica, fence: Fence<'_>) -> bool {
    let before = replica.engine.revision();
    let result = run(replica, &fenced_write(fence));
    assert_eq!(result, if before < replica.engine.revision() { Ok(0) } else { FENCED });
    result.is_ok()
}

fn put(key: &[u8]) -> Command<'_> {
    Command::Put(PutRequest { key, ..PutRequest::default() })
}

#[test]
fn only_the_holder_of_a_fence_writes_under_it() {
    let mut replica = upgraded(Replica::new(100));
    assert!(!may_write(&mut replica, OLD));
    raise_now(&mut replica, OLD).unwrap();
    assert!(may_write(&mut replica, OLD));
    raise_now(&mut replica, NEW).unwrap();
    let everything = DeleteRangeRequest { key: b"\0", range_end: b"\0", prev_kv: false };
    replica.apply(&Command::DeleteRange(everything));
    replica.compact(replica.engine.revision());
    replica.apply(&Command::Checkpoint);
    let mut replica = replica.restarted(100);
    assert_eq!(replica.engine.keys_count(), 0);
    assert!(may_write(&mut replica, NEW));
    for other in [
        OLD,
        Fence { lease: OLD.lease, ..NEW },
        Fence { create_revision: OLD.create_revision, ..NEW },
        Fence { name: b"l/1/", ..NEW },
    ] {
        assert!(!may_write(&mut replica, other), "{other:?}");
    }
}

#[test]
fn a_delayed_raise_fails_even_after_the_later_fence_is_removed() {
    let mut replica = upgraded(Replica::new(100));
    let (old_point, new_point) = (begin(&mut replica), begin(&mut replica));
    assert_eq!(raise(&mut replica, NEW, new_point), Ok(0));
    assert_eq!(raise(&mut replica, OLD, old_point), FENCED);
    assert_eq!(raise(&mut replica, NEW, new_point), Ok(0), "a repeated step does no harm");
    assert_eq!(remove(&mut replica, b"l"), Ok(1));
    assert_eq!(raise(&mut replica, OLD, old_point), FENCED);
    assert!(!may_write(&mut replica, OLD) && !may_write(&mut replica, NEW));
    raise_now(&mut replica, NEW).unwrap();
    assert!(may_write(&mut replica, NEW));
}

#[test]
fn a_point_of_another_group_or_of_the_future_raises_nothing() {
    let (mut original, mut restored) = (upgraded(Replica::new(100)), Replica::new(100));
    restored.apply(&Command::Checkpoint);
    let mut restored = upgraded(restored);
    let (foreign, own) = (begin(&mut original), begin(&mut restored));
    for point in [foreign, own + 100] {
        assert_eq!(raise(&mut restored, OLD, point), FENCED);
    }
    assert_eq!(raise(&mut restored, OLD, own), Ok(0));
}

#[test]
fn a_removal_takes_a_limited_number_of_fences_under_its_prefix() {
    let mut replica = upgraded(Replica::new(100));
    for number in 0..FENCES_REMOVED_MAX + 6 {
        let name = format!("k/{number:0200}/");
        raise_now(&mut replica, Fence { name: name.as_bytes(), ..OLD }).unwrap();
    }
    raise_now(&mut replica, OLD).unwrap();
    assert_eq!([(); 3].map(|()| remove(&mut replica, b"k/")), [FENCES_REMOVED_MAX, 6, 0].map(Ok));
    assert!(may_write(&mut replica, OLD));
    assert_eq!([(); 2].map(|()| remove(&mut replica, b"")), [1, 0].map(Ok));
    replica.engine.verify().unwrap();
}

#[test]
fn a_full_store_raises_no_fence_but_removes_them() {
    let mut replica = upgraded(Replica::new(100));
    raise_now(&mut replica, OLD).unwrap();
    let (action, alarm) = (AlarmAction::Activate, AlarmType::NoSpace);
    replica.apply(&Command::Alarm { action, member_id: 1, alarm });
    assert_eq!(raise_now(&mut replica, NEW), Err(Reject::NoSpace));
    assert_eq!(run(&mut replica, &fenced_write(OLD)), Err(Reject::NoSpace));
    assert_eq!(remove(&mut replica, b""), Ok(1));
}

/// Stores that have the key `l/1` of revision 2 from an offline restore, an import and a standby's source.
fn copies() -> [Replica; 3] {
    let (mut restored, mut entry) = (Replica::new(100), Vec::new());
    engine::command::encode(&put(b"l/1"), ProposalId::default(), &mut entry);
    restored.apply_entry(&entry, |_| {});
    restored.log.push(entry);

    let (key, at) = (b"l/1", Position { main: 2, sub: 0 });
    let kv =
        KeyValue { key, create_revision: 2, mod_revision: 2, version: 1, ..Default::default() };
    let mut imported = upgraded(Replica::new(100));
    let finish =
        Finish { revision: 2, compact_revision: 0, auth_revision: 1, root_password_hash: None };
    run(&mut imported, &Command::ImportBegin).unwrap();
    for (sequence, record) in (0..).zip([Record::Put { at, kv }, Record::Finish(finish)]) {
        let mut batch = begin_batch(1, sequence);
        record.encode(&mut batch);
        run(&mut imported, &Command::Import { batch: &batch }).unwrap();
    }

    let mut promoted = upgraded(Replica::new(100));
    for step in [
        Step::Begin,
        Step::Load { source_id: 7, compact_revision: 0 },
        Step::Changes { records: vec![Record::Put { at, kv }], complete: 2 },
        Step::Promote { bump: 0 },
    ] {
        let sequence = promoted.engine.standby().map_or(0, |standby| standby.sequence);
        run(&mut promoted, &Command::Standby { step: &step.encode(sequence) }).unwrap();
    }
    [upgraded(restored), imported, promoted]
}

#[test]
fn a_key_that_was_copied_is_not_verified() {
    for (number, mut replica) in copies().into_iter().enumerate() {
        for key in [b"l/2", b"l/1"] {
            run(&mut replica, &put(key)).unwrap();
        }
        replica.apply(&Command::Checkpoint);
        let mut replica = replica.restarted(100);
        assert_eq!((replica.engine.revision(), replica.engine.keys_count()), (4, 2));
        assert_eq!(verify(&mut replica, b"l/1", 2), FENCED, "copy {number}");
        assert_eq!(verify(&mut replica, b"l/2", 3), Ok(0), "copy {number}");
        assert_eq!(verify(&mut replica, b"l/2", 4), FENCED, "copy {number}");
    }
}

#[test]
fn a_fence_needs_permission_to_write_all_of_its_lock() {
    let mut replica = with_permissions();
    for (name, expected) in [(&b"a/"[..], true), (b"w/", false), (b"r", false)] {
        let fence = Fence { name, ..OLD };
        let steps = [
            FenceRequest::Begin { name },
            FenceRequest::Raise { fence, point: 0 },
            FenceRequest::Remove { prefix: name },
        ];
        for command in steps.map(Command::Fence).into_iter().chain([fenced_write(fence)]) {
            assert_eq!(is_permitted(&mut replica, "ann", command.clone()), expected, "{command:?}");
        }
    }
    for (name, expected) in [("ann", false), ("root", true)] {
        let remove_all = Command::Fence(FenceRequest::Remove { prefix: b"" });
        assert_eq!(is_permitted(&mut replica, name, remove_all), expected);
    }
    for (key, expected) in [(b"b", true), (b"a", false), (b"r", false)] {
        let verify = Command::Fence(FenceRequest::Verify { key, create_revision: 2 });
        assert_eq!(is_permitted(&mut replica, "ann", verify), expected);
    }
}

#[test]
fn after_a_reset_no_earlier_holder_passes_even_with_a_point_of_the_lost_log() {
    let mut replica = upgraded(Replica::new(100));
    replica.apply(&put(b"l/1"));
    raise_now(&mut replica, OLD).unwrap();
    let lost_point = begin(&mut replica) + 5;
    replica.apply(&Command::ResetFences);
    replica.apply(&put(b"l/2"));
    replica.apply(&Command::Checkpoint);
    let mut replica = replica.restarted(100);
    assert!(!may_write(&mut replica, OLD));
    assert_eq!((verify(&mut replica, b"l/1", 2), verify(&mut replica, b"l/2", 3)), (FENCED, Ok(0)));
    assert_eq!(raise(&mut replica, OLD, lost_point), FENCED);
    raise_now(&mut replica, NEW).unwrap();
    assert!(may_write(&mut replica, NEW) && !may_write(&mut replica, OLD));
}
