//! The phase `idle`: what many idle keyspaces cost three members, and how fast they recover from
//! SIGKILL.
//!
//! Invariants:
//! - No member is asked for anything while its CPU time is measured.
//! - A time ends when the benchmark has seen the result, so it is an upper bound.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use corestone_client::KeyspaceOptions;

use super::calls::{self, address_of, block_on, call, failed, in_time, run_all};
use super::{Arguments, Goal, print_figure};
use crate::cluster::member::{Member, TIMEOUT};
use crate::cluster::metrics::Metrics;
use crate::cluster::{cpu_time_of, poll};
use crate::error::BenchError;
use crate::interrupt;
use crate::report::units::counted;

const MEMBERS: usize = 3;
const IS_LEADER: &str = "corestone_keyspace_is_leader";
/// The least pause between scrapes, which cost a member CPU time.
const SCRAPE_PAUSE: Duration = Duration::from_millis(50);
const READ_PAUSE: Duration = Duration::from_millis(20);

pub fn run(arguments: &Arguments) -> Result<(), BenchError> {
    let names: Vec<_> = (0..arguments.keyspaces).map(|number| format!("idle-{number}")).collect();
    println!("idle: {} on three members", counted(names.len() as u64, "keyspace"));
    let mut members = Member::start_cluster(&arguments.member_options(0), MEMBERS)?;
    let begin = Instant::now();
    calls::create(&members[0], &names, KeyspaceOptions::default())?;
    print_figure("creating them", begin.elapsed().as_secs_f64(), "s", Goal::None);
    block_on(run_all(names.iter().cloned().map(|name| {
        let address = address_of(&members[0]);
        async move { in_time(call(&address, &name, &calls::put())).await }
    })))?;
    wait_for_quiescence(&members, names.len())?;
    measure_cost(&members, 2 * arguments.seconds)?;

    let led = members.iter().map(|it| Ok(it.metrics()?.labels_of_ones(IS_LEADER).count()));
    let led = led.collect::<Result<Vec<_>, BenchError>>()?;
    let victim = (0..MEMBERS).max_by_key(|member| led[*member]).expect("there are members");
    members.swap(0, victim);
    let begin = Instant::now();
    members[0].kill()?;
    wait_until(&members[1..], "every keyspace has a leader", |survivors| {
        let led: BTreeSet<_> =
            survivors.iter().flat_map(|it| it.labels_of_ones(IS_LEADER)).collect();
        let leads_default = |it: &Metrics| it.count("etcd_server_is_leader") == Some(1);
        led.len() == names.len() && survivors.iter().any(leads_default)
    })?;
    let label = format!("new leaders after SIGKILL of the leader of {}", led[victim]);
    print_figure(&label, begin.elapsed().as_secs_f64(), "s", Goal::AtMost(2.0));

    for (label, count) in [("restart of one member", 1), ("start of the whole cluster", MEMBERS)] {
        let elapsed = restart(&mut members[..count], &names)?;
        print_figure(label, elapsed.as_secs_f64(), "s", Goal::AtMost(3.0));
        wait_for_quiescence(&members, names.len())?;
    }
    Ok(())
}

fn measure_cost(members: &[Member], window: Duration) -> Result<(), BenchError> {
    let cpu_times = || members.iter().map(|member| cpu_time_of(member.process()));
    let (begin, before) = (Instant::now(), cpu_times().collect::<Result<Vec<_>, _>>()?);
    interrupt::sleep(window)?;
    let (elapsed, after) = (begin.elapsed(), cpu_times().collect::<Result<Vec<_>, _>>()?);
    for (number, member) in members.iter().enumerate() {
        let percent = 100.0 * (after[number] - before[number]).div_duration_f64(elapsed);
        print_figure(&format!("CPU of member {number}"), percent, "%", Goal::AtMost(5.0));
        let mebibytes = member.memory()?.resident_bytes() as f64 / f64::from(1 << 20);
        print_figure(&format!("memory of member {number}"), mebibytes, "MiB", Goal::AtMost(300.0));
    }
    Ok(())
}

/// Kills and starts `members`. Returns the time until every keyspace has served a read through one
/// of them, and each of them knows all leaders.
fn restart(members: &mut [Member], names: &[String]) -> Result<Duration, BenchError> {
    members.iter_mut().try_for_each(Member::kill)?;
    let begin = Instant::now();
    members.iter_mut().try_for_each(Member::relaunch)?;
    members.iter_mut().try_for_each(Member::wait_until_ready)?;
    let addresses = members.iter().map(address_of).cycle();
    let reads = names.iter().cloned().zip(addresses).map(|(name, address)| async move {
        loop {
            // A keyspace refuses calls until it has started and has a leader.
            match in_time(async { Ok(call(&address, &name, &calls::get()).await) }).await? {
                Err(_) if begin.elapsed() < TIMEOUT => tokio::time::sleep(READ_PAUSE).await,
                outcome => return outcome.map_err(failed),
            }
        }
    });
    block_on(run_all(reads))?;
    wait_until(members, "each member knows all leaders", |all| {
        let known = |it: &Metrics| it.labels_of_ones("corestone_keyspace_has_leader").count();
        all.iter().all(|metrics| known(metrics) == names.len())
    })?;
    Ok(begin.elapsed())
}

fn wait_for_quiescence(members: &[Member], groups: usize) -> Result<(), BenchError> {
    wait_until(members, "all groups are quiescent", |all| {
        all.iter().all(|it| it.count("corestone_hosted_groups_quiescent") == Some(groups as u64))
    })
}

/// Scrapes `members` until their metrics show that `what` holds.
fn wait_until(
    members: &[Member],
    what: &str,
    holds: impl Fn(&[Metrics]) -> bool,
) -> Result<(), BenchError> {
    let held = poll(TIMEOUT, || {
        members.iter().try_for_each(Member::check)?;
        // The metrics of a member that does not respond are empty.
        match holds(&Vec::from_iter(members.iter().map(|it| it.metrics().unwrap_or_default()))) {
            true => Ok(Some(())),
            false => interrupt::sleep(SCRAPE_PAUSE).map(|()| None),
        }
    })?;
    held.ok_or_else(|| BenchError::Member(format!("timed out waiting until {what}")))
}
