//! Tests crash recovery by killing a single member with SIGKILL at random times, under load and
//! during start-up. The tests cover both I/O drivers: io_uring and the portable fallback. After
//! each restart the tests check these properties:
//!
//! - Everything that was acknowledged, watched or read is still there, at the same revision.
//! - A request that got no response was applied completely or not at all.
//! - Revisions only increase, and history that a client has seen never changes.
//! - Leases and their keys survive.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

mod history;
mod load;
mod operation;
mod recover;

use std::time::{Duration, Instant};

use corestone_client::Client;
use kit::process::{IoDriver, Member, Program, StartError, uring};
use kit::random;
use kit::random::{Random, chance, duration_below};
use kit::runtime::block_on;
use kit::tool::binary_endpoint;
use load::{Round, Start};
use operation::Weight;
use recover::Expected;

#[test]
fn fifty_kills_under_load_on_one_data_directory() {
    let mut random = random::for_this_run("fifty kills");
    let drivers = drivers();
    let mut member = Member::unstarted(&drivers[0], &["--quota-backend-bytes=-1"]);
    let mut expected = Expected::new();
    let mut round = Round::default();
    let (mut requests, mut unacknowledged) = (0, 0);
    let (mut starting, mut checking) = (Duration::ZERO, Duration::ZERO);
    for kill in 0..KILLS {
        member.set_program(drivers[kill % drivers.len()].clone());
        let began = Instant::now();
        member.restart();
        starting += began.elapsed();
        // Some rounds write enough to trigger a checkpoint.
        let weight = if kill % 20 == 7 { Weight::Heavy } else { Weight::Light };
        let life = duration_below(
            &mut random,
            if weight == Weight::Heavy { LIFE_HEAVY_MAX } else { LIFE_MAX },
        );
        round = block_on(async {
            let endpoint = binary_endpoint(&member);
            let client = Client::connect([endpoint.as_str()]).await.unwrap();
            let began = Instant::now();
            expected.check(&client, round, &mut random).await;
            checking += began.elapsed();
            let start = Start {
                endpoint,
                weight,
                revision: expected.history.newest(),
                leases: expected.leases.iter().copied().collect(),
                compaction: compaction(&expected, &mut random),
            };
            load::run(start, &mut random, life, || member.kill()).await
        });
        requests += round.requests.acknowledged.len();
        unacknowledged += round.requests.unacknowledged.len();
    }
    for is_clean in [false, true] {
        if is_clean {
            member.terminate();
        }
        member.restart();
        round = block_on(async {
            let client = Client::connect([binary_endpoint(&member)]).await.unwrap();
            expected.check(&client, round, &mut random).await;
            expected.check_whole_history(&client).await;
            Round::default()
        });
    }
    let newest = expected.history.newest();
    println!(
        "{KILLS} kills, {requests} requests acknowledged, {unacknowledged} open, revision {newest}"
    );
    let pages = member.data_directory().join("default.pages");
    let pages_bytes = std::fs::metadata(pages).map_or(0, |file| file.len());
    println!("the page file has {pages_bytes} bytes: checkpoints were made if it is not empty");
    println!("{starting:?} until ready, {checking:?} to compare");
    // Guard against passing only because the load barely ran.
    assert!(KILLS * 20 < requests, "only {requests} requests in {KILLS} rounds");
}

/// Sometimes picks a revision to compact, leaving the last [`REVISIONS_KEPT`] for comparison.
fn compaction(expected: &Expected, random: &mut Random) -> Option<i64> {
    let first = expected.compaction_requested.max(1);
    let last = expected.history.newest() - REVISIONS_KEPT;
    if last <= first || !chance(random, 30) {
        return None;
    }
    let span = u64::try_from(last - first).unwrap();
    Some(first + 1 + i64::try_from(random.below(span)).unwrap())
}

#[test]
fn a_member_killed_during_start_up_starts_again() {
    let mut random = random::for_this_run("killed starts");
    let drivers = drivers();
    let began = Instant::now();
    let mut before_ready = 0;
    for attempt in 0..STARTS {
        let program = &drivers[attempt % drivers.len()];
        let mut member = Member::unstarted(program, &[]);
        // Kill the starting process one to three times before letting it finish.
        for _ in 0..=random.below(3) {
            member.spawn();
            std::thread::sleep(duration_below(&mut random, START_UP_WINDOW));
            before_ready += usize::from(!member.log().contains("ready to serve"));
            member.kill();
        }
        if let Err(error) = try_restart(&mut member) {
            panic!("attempt {attempt} with {program:?}: {error:?}");
        }
        block_on(async {
            let client = Client::connect([binary_endpoint(&member)]).await.unwrap();
            let put = client.put("key", "value").await.unwrap();
            assert_eq!(put.header.revision, 2, "a new store begins at revision 1");
        });
    }
    println!("{STARTS} starts, {before_ready} killed before ready, {:?}", began.elapsed());
    assert!(STARTS / 10 < before_ready, "the kills came too late to prove anything");
}

/// Restarts the member, and retries once if another process briefly held one of its ports.
fn try_restart(member: &mut Member) -> Result<(), StartError> {
    match member.try_restart() {
        Err(StartError::Exited(log)) if log.contains("in use") => member.try_restart(),
        outcome => outcome,
    }
}

/// The portable driver, and the io_uring driver if it is available.
fn drivers() -> Vec<Program> {
    uring().into_iter().chain([Program::Corestone(IoDriver::Portable)]).collect()
}

const KILLS: usize = 50;
const LIFE_MAX: Duration = Duration::from_millis(120);
const LIFE_HEAVY_MAX: Duration = Duration::from_millis(500);
/// How many recent revisions are never compacted.
const REVISIONS_KEPT: i64 = 600;
const STARTS: usize = 100;
const START_UP_WINDOW: Duration = Duration::from_millis(150);
