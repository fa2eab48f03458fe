//! Tests of how keyspaces divide a pool.

use super::*;

const MIB: usize = 1 << 20;
const SIZE: PoolSize = PoolSize { limit_bytes: 64 * MIB, reserve_bytes: 0 };

fn keyspaces(count: usize) -> Vec<MemoryBudget> {
    let pools = Pools::new(&[SIZE], usize::MAX, count);
    pools.set_keyspaces(count);
    (0..count).map(|keyspace| pools.budget(0, keyspace)).collect()
}

fn fill(budget: &MemoryBudget) -> Charge {
    let mut charge = budget.charge(0);
    while charge.try_resize(charge.size_bytes() + MIB / 16) {}
    charge
}

#[test]
fn idle_keyspaces_lend_everything() {
    assert_eq!(fill(&keyspaces(100)[7]).size_bytes(), 64 * MIB);
}

#[test]
fn the_last_keyspace_gets_its_part_although_the_others_return_nothing() {
    let all = keyspaces(16);
    let held: Vec<_> = all.iter().map(fill).collect();
    assert_eq!([1, 15].map(|at| held[at].size_bytes()), [16 * MIB, MIB]);
    assert!(all[0].pool_used_bytes() <= 64 * MIB * 8 / 5);
    drop(held);
    assert_eq!(all[0].pool_used_bytes(), 0);
}

#[test]
fn busy_keyspaces_converge_on_equal_parts() {
    let all = keyspaces(3);
    let mut held: Vec<_> = all.iter().map(fill).collect();
    for turn in (0..3).cycle().take(60) {
        held[turn].resize(0);
        held[turn] = fill(&all[turn]);
    }
    assert!(held.iter().all(|it| it.size_bytes() / MIB == 25), "{held:?}");
}

#[test]
fn the_accounts_of_a_keyspace_share_one_limit() {
    let pools = Pools::new(&[SIZE], usize::MAX, 1);
    let (one, other) = (pools.budget(0, 0), pools.budget(0, 0));
    let _held = fill(&one);
    assert!(!other.fits(STEP_BYTES) && other.fits(STEP_BYTES - 1));
}

#[test]
fn a_pool_lends_half_while_the_pools_together_are_full() {
    let pools = Pools::new(&[SIZE; 3], 100 * MIB, 1);
    let held = [0, 1, 2].map(|pool| fill(&pools.budget(pool, 0)));
    assert_eq!(held.map(|it| it.size_bytes() / MIB), [64, 36, 32]);
}

#[test]
fn the_pools_give_way_to_other_uses_of_memory() {
    let pools = Pools::new(&[SIZE; 2], 100 * MIB, 1);
    pools.set_left_bytes(40 * MIB);
    let first = fill(&pools.budget(0, 0));
    assert!(first.size_bytes() == 40 * MIB && !first.budget().is_over_budget());
    let second = fill(&pools.budget(1, 0));
    assert!(second.size_bytes() == 32 * MIB && first.budget().is_over_budget());
}

#[test]
fn large_values_of_many_keyspaces_stay_within_twice_the_pool() {
    let all = keyspaces(1_000);
    let mut held = vec![Charge::default(); all.len()];
    let size = ResponseSize { bytes: MIB, items: 1 };
    let admitted = all.iter().zip(&mut held).filter_map(|(it, charge)| it.admit(charge, size).ok());
    assert_eq!(admitted.count(), 128);
}
