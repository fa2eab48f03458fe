//! `--force-new-cluster` for one start of one pod. All pods share their flags, so the request is a file
//! on the volume, and the init container carries it out.
//!
//! Invariant: a request is accepted only if so many voters report empty volumes that the others cannot
//! form a quorum.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use member::files::data_directory::{replace_file, sync_directory};
use member::files::identity::Identity;
use rustix::process::{Pid, Signal, kill_process};

use super::census::{self, State};
use super::pods::Pods;
use super::retry::{Result, report};
use super::volume::{DATA, unwritable};

fn request_file() -> PathBuf {
    Path::new(DATA).join("force-new-cluster")
}

pub(super) fn request(pods: &Pods) -> Result {
    let own = pods.own()?;
    let (members, states) = (census::view_of(pods, own)?.members, census::take(pods));
    let voters = members.iter().filter(|member| !member.is_learner);
    let lost = voters.clone().filter_map(|member| pods.at(&member.peer_urls));
    let lost = lost.filter(|pod| states[usize::from(*pod)] == State::Empty).count();
    let voters = voters.count();
    if lost == 0 || voters / 2 < voters - lost {
        return Err(format!(
            "only {lost} of {voters} voters report an empty volume, so the others may have a \
             quorum. Delete the pods that are lost for good, with their volume claims"
        )
        .into());
    }
    replace_file(&request_file(), "").map_err(unwritable)?;
    report(&format!("now delete the pod {}, and keep its volume claim", pods.name(own)));
    Ok(())
}

/// Returns whether it has forced a new cluster.
pub(super) fn run_if_requested(pods: &Pods, identity: &Identity) -> Result<bool> {
    if !request_file().try_exists()? {
        return Ok(false);
    }
    // The cluster may have recovered since the request, from another pod or from returned volumes.
    let states = census::take(pods);
    let has_recovered = !states.contains(&State::Empty)
        || states.iter().filter_map(State::view).any(|view| identity.epoch < view.epoch);
    if has_recovered {
        report("Warning: not forcing a new cluster: no pod is empty, or another one was forced");
    } else {
        start_once(pods, pods.own()?)?;
    }
    let removed = std::fs::remove_file(request_file());
    removed.and_then(|()| sync_directory(Path::new(DATA))).map_err(unwritable)?;
    Ok(!has_recovered)
}

/// Runs the member with the flag until it is ready. It listens only on the pod's loopback address.
fn start_once(pods: &Pods, own: u8) -> Result {
    let mut member = Command::new(std::env::current_exe()?)
        .args(["--force-new-cluster", "--data-dir", DATA, "--name", &pods.name(own)])
        .args(["--initial-advertise-peer-urls", &pods.peer_url(own), "--peer-auto-tls"])
        .arg("--quota-backend-bytes=-1")
        .stderr(Stdio::piped())
        .spawn()?;
    let mut was_ready = false;
    for line in BufReader::new(member.stderr.take().expect("it is piped")).lines() {
        let line = line?;
        report(&line);
        if !was_ready && line.contains("ready to serve client requests") {
            was_ready = true;
            kill_process(Pid::from_child(&member), Signal::TERM)?;
        }
    }
    let status = member.wait()?;
    if was_ready { Ok(()) } else { Err(format!("the forced start has failed ({status})").into()) }
}
