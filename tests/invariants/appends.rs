//! Tests which writes a nearly full store pauses: those that append and delete no existing key.

use api::backlog::PAUSED;
use api::wire::Request;
use api::{
    ClaimRequest, Compare, CompareTarget, DeleteRangeRequest, ExtendedOp, ExtendedTxn, Operand,
    PutRequest, RequestOp, TxnRequest,
};
use kit::fitting::Plan;
use sim::clients::binary::SimClient;

use super::fitting;
use super::group::Group;

const JOB: &[u8] = &[7; 100_000];

fn delete(key: &'static str, range_end: &'static str) -> RequestOp<'static> {
    let (key, range_end) = (key.as_bytes(), range_end.as_bytes());
    RequestOp::DeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false })
}

/// A transaction that appends a job after these operations.
fn append_after(ops: &[RequestOp<'static>]) -> ExtendedTxn<'static> {
    let mut txn = ExtendedTxn::from(TxnRequest { success: ops.to_vec(), ..Default::default() });
    txn.push(true, ExtendedOp::append("jobs/", JOB, 0));
    txn
}

fn is_paused(group: &mut Group, client: &mut SimClient, txn: &ExtendedTxn<'_>) -> bool {
    group.advance(2_000);
    let refusal = group.call(0, client, txn).err();
    refusal.inspect(|it| assert!(it.message.starts_with(PAUSED), "{}", it.message)).is_some()
}

#[test]
fn near_the_end_of_a_quota_or_a_disk_only_producers_are_paused() {
    for (is_disk, compacts_automatically) in [(false, false), (false, true), (true, true)] {
        let capacity_bytes = if is_disk { 100 << 20 } else { 32 << 20 };
        let plan = Plan {
            members: 1,
            small: 0,
            is_disk,
            capacity_bytes,
            compacts_automatically,
            writers: 1,
        };
        let group = &mut fitting::start(&plan);
        let client = &mut SimClient::connect_with(group.member(0), u64::MAX);
        group.call(0, client, &Request::LeaseGrant { id: 1, ttl_s: 600 }).unwrap();
        for key in ["one", "range/1", "nested"].map(str::as_bytes) {
            group.call(0, client, &Request::Put(PutRequest { key, ..Default::default() })).unwrap();
        }
        let jobs = (0..).take_while(|_| !is_paused(group, client, &append_after(&[]))).count();
        assert!(capacity_bytes * 4 / 5 < (jobs * JOB.len()) as u64, "{plan:?}: only {jobs} jobs");

        // Plain puts go on. They take more than a WAL may yet return to the disk.
        for key in (0..if is_disk { 100_u8 } else { 10 }).map(|number| [b'p', number]) {
            let put = Request::Put(PutRequest { key: &key, value: JOB, ..Default::default() });
            group.call(0, client, &put).unwrap();
        }
        // These look like a job and its mark, but do not exist.
        let producer = append_after(&[delete("a/jobs/7", ""), delete("a/claims/7", "")]);
        assert!(is_paused(group, client, &producer), "{plan:?}");
        let nested = TxnRequest { success: vec![delete("nested", "")], ..Default::default() };
        for op in [delete("one", ""), delete("range/", "range0"), RequestOp::Txn(nested)] {
            let consumer = append_after(&[op]);
            assert!(!is_paused(group, client, &consumer), "{plan:?}");
            assert!(is_paused(group, client, &consumer), "{plan:?}: its key is gone");
        }
        // A consumer that has lost its job must learn that from its comparison.
        let mut late = append_after(&[delete("mark", "")]);
        let (target, operand) = (CompareTarget::Create, Operand::CreateRevision(5));
        late.push_compare(Compare { key: b"mark", target, operand, ..Default::default() });
        let claim =
            ClaimRequest { prefix: b"jobs/", marks: b"marks/", lease: 1, ..Default::default() };
        for txn in
            [late, ExtendedOp::claim(claim).into(), ExtendedOp::put_with_ttl("k", JOB, 60).into()]
        {
            assert!(!is_paused(group, client, &txn), "{plan:?}");
        }
        group.advance(5_000_000);
        assert!(!group.member(0).log.iter().any(|line| line.contains("alarm raised")), "{plan:?}");
    }
}
