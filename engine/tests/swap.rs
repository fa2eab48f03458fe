//! Tests the short path of a *swap*, a transaction that compares one key and then puts one.

use api::{
    Command, Compare, CompareResult, CompareTarget, DeleteRangeRequest, Operand, ProposalId,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use engine::command;
use engine::engine::EventsState;
use engine::limits::ENTRY_EVENTS_SIZE_BYTES_MAX;
use engine::mvcc::budget::WorkBudget;

use crate::common::{PACK, Replica};
use crate::counting::allocations;

const KEY: &[u8] = b"key";

fn guard(result: CompareResult) -> Compare<'static> {
    let (target, operand) = (CompareTarget::Mod, Operand::ModRevision(0));
    Compare { result, target, key: KEY, range_end: b"", operand }
}

fn plain_put() -> PutRequest<'static> {
    PutRequest { key: KEY, value: b"value", ..PutRequest::default() }
}

fn swap<'a>(compare: Vec<Compare<'a>>, put: PutRequest<'a>) -> Command<'a> {
    let failure = vec![RequestOp::Range(RangeRequest { key: KEY, ..RangeRequest::default() })];
    Command::Txn(TxnRequest { compare, success: vec![RequestOp::Put(put)], failure })
}

/// Repeating the guard changes no result, but makes the transaction take the stages of a long entry.
fn apply_both(replicas: &mut [Replica; 2], guard: Compare<'_>, put: PutRequest<'_>) -> EventsState {
    let [short, staged] = replicas;
    let outcome = short.apply(&swap(vec![guard], put));
    assert_eq!(outcome, staged.apply(&swap(vec![guard; 2], put)));
    assert_eq!(short.events, staged.events);
    outcome.events
}

#[test]
fn a_swap_has_the_outcome_and_the_pages_of_a_staged_transaction() {
    [Command::Checkpoint, PACK].iter().for_each(compare_with_stages_after);
}

fn compare_with_stages_after(first: &Command<'_>) {
    let mut replicas = [1_000; 2].map(Replica::new);
    replicas.iter_mut().for_each(|replica| drop(replica.apply(first)));
    let [absent, live] = [CompareResult::Equal, CompareResult::Greater].map(guard);
    let by_value =
        Compare { target: CompareTarget::Value, operand: Operand::Value(b"value"), ..absent };
    let delete = Command::DeleteRange(DeleteRangeRequest { key: KEY, ..Default::default() });
    for put in [
        plain_put(),
        PutRequest { key: b"other", ..plain_put() },
        PutRequest { value: &[7; 5_000], prev_kv: true, ..plain_put() },
        PutRequest { value: b"", ignore_value: true, ..plain_put() },
        PutRequest { lease: 1, ..plain_put() },
        PutRequest { lease: 2, ..plain_put() },
    ] {
        for before in
            [&Command::LeaseGrant { id: 1, ttl_s: 9 }, &Command::Put(plain_put()), &delete]
        {
            replicas.iter_mut().for_each(|replica| drop(replica.apply(before)));
            for guard in [by_value, live, absent] {
                apply_both(&mut replicas, guard, put);
            }
        }
    }
    let medium = PutRequest { key: b"medium", value: &[8; 5_000], prev_kv: true, ..plain_put() };
    let is_medium = Compare { key: medium.key, operand: Operand::Value(medium.value), ..by_value };
    apply_both(&mut replicas, absent, medium);
    apply_both(&mut replicas, is_medium, PutRequest { value: b"", ignore_value: true, ..medium });
    let value = vec![7; ENTRY_EVENTS_SIZE_BYTES_MAX / 2];
    let large = PutRequest { value: &value, ..plain_put() };
    assert_eq!(apply_both(&mut replicas, absent, large), EventsState::Complete);
    assert_eq!(apply_both(&mut replicas, live, large), EventsState::TooMany);
    let [short, staged] = &replicas;
    assert!(0 < short.checkpoints);
    assert!(short.engine.store().heap().bytes() == staged.engine.store().heap().bytes());
}

#[test]
fn a_swap_allocates_only_its_three_lists_and_its_response() {
    const ENTRIES: usize = 100;
    let commands =
        [Command::Put(plain_put()), swap(vec![guard(CompareResult::Greater)], plain_put())];
    let [of_puts, of_swaps] = commands.map(|command| {
        let (mut replica, mut entry) = (Replica::new(1_000), Vec::new());
        replica.apply(&Command::Put(plain_put()));
        command::encode(&command, ProposalId::default(), &mut entry);
        let (engine, before) = (&mut replica.engine, allocations());
        for index in (engine.applied_index() + 1..).take(ENTRIES) {
            engine.apply(index, 1, &entry, &mut WorkBudget::unlimited(), None).unwrap();
        }
        assert_eq!(engine.revision(), 2 + ENTRIES as i64);
        allocations() - before
    });
    assert!(of_swaps <= of_puts + 4 * ENTRIES, "{of_swaps} against {of_puts}");
}
