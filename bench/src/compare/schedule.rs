//! Turns the command line into the list of jobs to run. A *job* is one workload on clusters of one
//! setup. Nothing here touches a server.
//!
//! Invariants:
//! - Jobs of one setup are consecutive, so that they can share clusters.
//! - A remote target is never killed and gains no member. It is compacted, hashed or backed up only if a
//!   flag allows it.

use super::catalog::{Data, Disturbance, Extent, Method, WORKLOADS, Workload};
use super::{Arguments, burst, compacting};
use crate::client::{Protocol, printable};
use crate::error::BenchError;
use crate::load::Operation;
use crate::results::{Setup, Skipped};

/// A server holds several copies of a response in memory, and a gRPC message ends at 2 GiB.
const LIST_BYTES_MAX: u64 = 1 << 30;
/// The workloads that remote targets get only on request.
const QUOTA_HUNGRY: [&str; 6] = [
    "put-1kib",
    "put-connections",
    "put-saturation",
    "put-large-store",
    "swap-large",
    "steady-short",
];

/// One workload on clusters of one setup.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub workload: Workload,
    pub setup: Setup,
    /// The protocols for corestone. Never empty.
    pub protocols: Vec<Protocol>,
}

impl Job {
    pub fn title(&self) -> String {
        format!("{} ({})", self.workload.name, self.setup)
    }

    /// Whether each protocol gets a local cluster of its own, so that neither writes on top of the
    /// other's history. A quick run has no time to start one.
    pub fn separates_protocols(&self, arguments: &Arguments) -> bool {
        1 < self.protocols.len() && self.workload.writes() && !arguments.quick
    }

    /// Roughly how many seconds the job takes with two servers. The progress bar corrects the sum
    /// by how long the finished jobs took.
    pub fn estimate_s(&self, arguments: &Arguments) -> f64 {
        let (workload, quick) = (&self.workload, arguments.quick);
        let window = (workload.round(arguments) + arguments.warm_up()).as_secs_f64() + 0.15;
        let delay = if workload.method == Method::Rare { 31.2 } else { 1.2 };
        let checkpoint = if workload.writes() && !quick { delay } else { 0.0 };
        let round = window + self.protocols.len() as f64 * (window + checkpoint);
        let priming = if workload.writes_in_bulk() { 12.0 } else { 0.0 };
        let preparation = if quick { 0.3 } else { priming + 2.0 * self.setup.members as f64 };
        preparation
            + match workload.method {
                Method::Rounds(_)
                | Method::BesideLists
                | Method::BesideIdle
                | Method::FewIops
                | Method::Rare
                | Method::Rest
                | Method::Resume(_) => round * arguments.rounds() as f64,
                Method::Compacting => {
                    round * f64::from(compacting::PERIODS) * arguments.rounds() as f64
                }
                Method::Sweep => round * if quick { 6.0 } else { 11.0 },
                Method::Timeline(_) => 3.0 + 14.0 * arguments.round().as_secs_f64(),
                Method::Burst => 2.0 * (burst::ROUNDS * arguments.round()).as_secs_f64(),
                Method::Steady(_, job) => {
                    let rounds = arguments.rounds() as f64 * if job.is_some() { 2.0 } else { 1.0 };
                    round * (rounds + 0.5)
                }
            }
    }
}

/// Checks that `--only` names known workloads.
pub(super) fn check_names(arguments: &Arguments) -> Result<(), BenchError> {
    let is_known = |name: &&String| WORKLOADS.iter().any(|workload| workload.name == *name);
    match arguments.only.iter().find(|name| !is_known(name)) {
        None => Ok(()),
        Some(name) => Err(BenchError::Usage(format!(
            "--only names the unknown workload \"{}\"; --list prints the names",
            printable(name)
        ))),
    }
}

/// The jobs for clusters of `setups`, and the selected workloads that cannot run.
pub(super) fn jobs(arguments: &Arguments, setups: &[Setup]) -> (Vec<Job>, Vec<Skipped>) {
    let mut setups = setups.to_vec();
    setups.sort();
    setups.dedup();
    let extent = match (arguments.all || !arguments.only.is_empty(), arguments.quick) {
        (true, _) => Extent::All,
        (false, true) => Extent::Quick,
        (false, false) => Extent::Default,
    };
    let is_selected = |workload: &&Workload| {
        let is_named = arguments.only.iter().any(|name| name == workload.name);
        is_named || (arguments.only.is_empty() && workload.extent <= extent)
    };
    let (mut jobs, mut skipped) = (Vec::new(), Vec::new());
    for workload in WORKLOADS.iter().filter(is_selected) {
        if let Some(reason) = obstacle(workload, arguments, &setups) {
            let (name, reason) = (workload.name.to_owned(), reason.to_owned());
            skipped.push(Skipped { name, server: None, reason });
            continue;
        }
        let mut add = |setup: Setup, is_first: bool| {
            let wants_binary = extent == Extent::All
                || (is_first && workload.binary <= extent)
                || (extent == Extent::Default && ["put", "get"].contains(&workload.name));
            let protocols = protocols(workload, arguments, wants_binary);
            jobs.push(Job { workload: *workload, setup, protocols });
        };
        let kills = workload.method.ends_leader();
        for (index, &setup) in setups.iter().enumerate() {
            // Remote targets of different sizes each get every workload.
            let is_first = index == 0 || arguments.is_remote();
            if (is_first || workload.larger_cluster <= extent) && !(kills && setup.members < 3) {
                add(setup, is_first);
            }
            let is_kubernetes = matches!(workload.operation, Operation::Kubernetes { .. });
            if is_kubernetes && setup.members == 3 && !setup.tls && !arguments.is_remote() {
                add(Setup { tls: true, ..setup }, false);
            }
        }
    }
    jobs.sort_by_key(|job| job.setup);
    (jobs, skipped)
}

fn protocols(workload: &Workload, arguments: &Arguments, wants_binary: bool) -> Vec<Protocol> {
    let has_binary = arguments.protocol.contains(&Protocol::Binary)
        && workload.operation.runs_over(Protocol::Binary)
        && !matches!(
            workload.method,
            Method::Timeline(_)
                | Method::Burst
                | Method::Steady(..)
                | Method::FewIops
                | Method::Compacting
                | Method::Rare
                | Method::Rest
        );
    match (arguments.protocol.contains(&Protocol::Grpc), has_binary) {
        (false, true) => vec![Protocol::Binary],
        (true, true) if wants_binary => vec![Protocol::Grpc, Protocol::Binary],
        _ => vec![Protocol::Grpc],
    }
}

/// Why `workload` cannot run at all.
fn obstacle(workload: &Workload, arguments: &Arguments, setups: &[Setup]) -> Option<&'static str> {
    let lists_at_once = workload.method == Method::BesideLists
        || workload.operation == Operation::List { page_keys: None };
    let key_value_bytes = arguments.key_bytes + workload.data.value_bytes(arguments);
    if lists_at_once && LIST_BYTES_MAX < arguments.keys() * key_value_bytes as u64 {
        return Some("One response would exceed 1 GiB. Lower --keys or --value-bytes.");
    }
    if workload.method == Method::BesideIdle && setups.iter().any(|setup| setup.auth) {
        return Some("Each of its connections would log in. Measure it without a user.");
    }
    if workload.method == Method::FewIops && arguments.is_remote() {
        return Some("The disks of a running cluster are never limited.");
    }
    let is_default = !arguments.all && arguments.only.is_empty();
    if arguments.is_remote() && is_default && QUOTA_HUNGRY.contains(&workload.name) {
        return Some("It would use much of a target's quota. --only or --all includes it.");
    }
    let compacts = workload.data == Data::Used
        || workload.method == Method::Compacting
        || workload.method.disturbance() == Some(Disturbance::Compaction);
    if compacts && !arguments.may_compact() {
        return Some(
            "A compaction discards the history of all keys. --allow-compaction permits it.",
        );
    }
    match workload.method.disturbance()? {
        Disturbance::Backup if arguments.is_remote() && !arguments.allow_backup => {
            Some("A backup reads the whole store. --allow-backup permits it.")
        }
        Disturbance::Hash if arguments.is_remote() && !arguments.allow_backup => {
            Some("A hash reads the whole store. --allow-backup permits it.")
        }
        Disturbance::NewMember if arguments.is_remote() => {
            Some("No member is ever added to a running cluster.")
        }
        Disturbance::NewMember if arguments.auth => {
            Some("No client can log in at a learner. Leave out --auth.")
        }
        kind if kind.ends_leader() && arguments.is_remote() => {
            Some("The members of a running cluster are never killed.")
        }
        kind if kind.ends_leader() && setups.iter().all(|setup| setup.members < 3) => {
            Some("It needs three members. Add 3 to --members.")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn schedule(flags: &str, sizes: &[usize]) -> (Vec<Job>, Vec<String>) {
        let arguments = Arguments::parse_from(format!("c --out o {flags}").split_whitespace());
        let setups: Vec<_> =
            sizes.iter().map(|&members| Setup { members, ..Setup::default() }).collect();
        let (jobs, skipped) = jobs(&arguments, &setups);
        (jobs, skipped.into_iter().map(|skipped| skipped.name).collect())
    }

    #[test]
    fn quick_and_default_runs_have_every_workload_but_the_long_and_the_unequal_ones() {
        for flags in ["", "--quick"] {
            let (jobs, skipped) = schedule(flags, &[3, 1]);
            assert!(skipped.is_empty());
            for workload in WORKLOADS {
                let is_long = workload.name.starts_with("steady")
                    && workload.name != "steady-short"
                    || workload.extent == Extent::Default && flags == "--quick";
                let is_left_out = is_long
                    || workload.name.starts_with("watch-resume")
                    || workload.name == "leader-freeze"
                    || ["counter", "queue", "jobs", "put-beside-idle", "put-few-iops", "burst"]
                        .contains(&workload.name);
                assert_eq!(jobs.iter().any(|job| job.workload.name == workload.name), !is_left_out);
            }
            assert_eq!(jobs.last().unwrap().title(), "kubernetes (3 members, TLS)");
        }
    }

    #[test]
    fn a_named_workload_runs_on_every_size_and_protocol() {
        let (jobs, _) = schedule("--only swap-large", &[1, 3]);
        let cases: Vec<_> =
            jobs.iter().map(|job| (job.setup.members, job.protocols.len())).collect();
        assert_eq!(cases, [(1, 2), (3, 2)]);
    }

    #[test]
    fn a_list_that_no_response_can_hold_is_skipped() {
        assert_eq!(schedule("--keys 2000000", &[3]).1, ["list-whole", "put-beside-lists"]);
    }

    #[test]
    fn a_target_is_disturbed_only_with_permission() {
        let target = "--target a=http://127.0.0.1:1";
        let (jobs, skipped) = schedule(target, &[3]);
        assert_eq!(
            skipped,
            [
                &["get-used", "list-used"],
                &QUOTA_HUNGRY[..],
                &["backup", "compaction", "leader-kill"]
            ]
            .concat()
        );
        assert!(jobs.iter().all(|job| !matches!(job.workload.method, Method::Timeline(_))));
        let (_, skipped) =
            schedule(&format!("{target} --all --allow-backup --allow-compaction"), &[3]);
        assert_eq!(skipped, ["put-few-iops", "steady-new-member", "leader-kill", "leader-freeze"]);
        let (jobs, _) = schedule(&format!("{target} --all"), &[3]);
        assert!(jobs.iter().all(|job| job.workload.method.disturbance().is_none()));
        assert!(jobs.iter().all(|job| job.workload.method != Method::Compacting));
    }
}
