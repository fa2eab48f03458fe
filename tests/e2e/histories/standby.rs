//! Runs the standby and checks what it serves. After faults it must equal its source again, or else, if
//! the source has lost history, stop for good with its data.

use std::error::Error;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use api::random::Random;
use kit::archive::now_us;
use kit::blocking::{Client, Read};
use kit::http;
use kit::process::Member;
use kit::tool::Outcome;
use serde_json::Value;

use crate::model::State;
use crate::oracle::{Oracle, Violation};
use crate::plan::between;
use crate::programs::{ctl, start};
use crate::source::Source;
use crate::writes::ttl_of;

pub struct Standby<'a> {
    pub member: Member,
    /// The last state that it is known to have had.
    served: Option<State>,
    /// Whether the source has lost history since the standby last equalled it.
    may_stop: bool,
    /// Whether it has stopped before, or the source's history IDs prove a mismatch.
    must_stop: bool,
    has_stopped: bool,
    random: Random,
    oracle: &'a Oracle,
}

/// Reads all keys of a standby, and judges the result or the refusal.
pub fn read(client: &Client, read: Read, oracle: &Oracle) -> Option<State> {
    let what = match read {
        Read::Linearizable => "a linearizable read",
        Read::Serializable => "a serializable read",
        Read::At(_) => "a read of an earlier revision",
    };
    let from_us = if read == Read::Linearizable { now_us() } else { 0 };
    let thaws = oracle.thaws.load(Ordering::SeqCst);
    let result = State::read(client, read);
    match &result {
        Ok(state) => {
            oracle.check_during(what, state, &[RangeInclusive::new(from_us, now_us())]);
            oracle.count(format!("standby: {what} is checked"));
        }
        // The connection has failed, because the standby is down or frozen.
        Err(status) if status.source().is_some() => {}
        Err(status) => {
            let causes = [
                ("still loading", true),
                ("cannot confirm that it is current", read == Read::Linearizable),
                ("has been compacted", matches!(read, Read::At(_))),
                // A freeze can outlast the time for a request that the standby has taken.
                ("request timed out", thaws < oracle.thaws.load(Ordering::SeqCst)),
            ];
            oracle.check_refusal(what, status.message(), &causes);
        }
    }
    result.ok()
}

impl<'a> Standby<'a> {
    /// Resumes the standby after a freeze.
    pub fn thaw(&self) {
        self.oracle.thaws.fetch_add(1, Ordering::SeqCst);
        self.member.resume();
    }

    pub fn start(mut member: Member, source: &Member, random: Random, oracle: &'a Oracle) -> Self {
        member.add_flag(&format!("--follow={}", source.client_url()));
        start(&mut member);
        let (served, may_stop, must_stop, has_stopped) = Default::default();
        Standby { member, served, may_stop, must_stop, has_stopped, random, oracle }
    }

    pub fn crash(&mut self) {
        self.member.kill();
        start(&mut self.member);
    }

    /// Notes that the source has a new history after the revision `first`.
    pub fn note_loss(&mut self, source: &Source<'_>, first: i64) {
        let is_ahead = self.served.as_ref().is_some_and(|it| first < it.revision);
        self.may_stop = true;
        self.must_stop = self.has_stopped || is_ahead && source.is_corestone();
    }

    fn read(&self, kind: Read) -> Option<State> {
        read(&Client::of(&self.member), kind, self.oracle)
    }

    /// The output of `ctl follow status`, and its error if it has failed.
    fn status(&self, flags: &[&str]) -> (Value, Option<String>) {
        let mut command = ctl(&self.member).command(["follow", "status", "-w", "json"]);
        let Outcome { code, stdout, stderr } = Outcome::checked(command.args(flags));
        (serde_json::from_str(&stdout).unwrap_or_default(), (code != 0).then_some(stderr))
    }

    /// The reason, if the standby says that it needs to be replaced. Otherwise its status.
    fn stop_reason(&self) -> Result<String, String> {
        match self.status(&["--no-hash"]) {
            (status, Some(error)) if status["state"] == "diverged" => Ok(error),
            (_, Some(error)) if error.contains("create a new standby") => Ok(error),
            (status, error) => Err(format!("{status} {error:?}")),
        }
    }

    fn passes(&self, probe: &str) -> bool {
        http::get(&self.member.client_url(), probe).status == 200
    }

    fn wait_for_probes(&self, expected: [bool; 3]) {
        let probes = ["/health", "/readyz", "/readyz?exclude=standby"];
        self.oracle.wait("the standby's probes", || match probes.map(|it| self.passes(it)) {
            found if found == expected => Ok(()),
            found => Err(format!("{probes:?} pass: {found:?}, not {expected:?}")),
        });
    }

    /// Checks that the status, to which refused reads refer, names a source that is down.
    pub fn check_without_source(&self) {
        let causes = [("cannot read the source", true), ("history", self.may_stop)];
        let error = self.status(&["--no-hash"]).1.unwrap_or_default();
        self.oracle.check_refusal("the status without a source", &error, &causes);
    }

    /// Waits until the standby has caught up or stopped, and checks it.
    pub fn settle(&mut self, source: &mut Source<'_>) {
        let settled = self.oracle.wait("the standby to catch up or to stop", || {
            match self.read(Read::Linearizable) {
                Some(_) => Ok(None),
                None => self.stop_reason().map(Some),
            }
        });
        self.oracle.trace(format_args!("the standby has settled: {settled:?}"));
        self.check_history();
        match settled {
            Some(None) if !self.oracle.has_failed() => self.check_following(source),
            Some(Some(reason)) => self.check_stopped(&reason, source),
            _ => {}
        }
    }

    /// Checks the revisions since the last call, with reads and with a watch.
    fn check_history(&mut self) {
        let now = self.read(Read::Serializable);
        let Some(mut state) = std::mem::replace(&mut self.served, now.clone()) else { return };
        let (first, last) = (state.revision, now.as_ref().map_or(0, |it| it.revision));
        if last < first || self.has_stopped && now.as_ref() != Some(&state) {
            let text = format!("the standby has not kept revision {first}, and is at {last}");
            return self.oracle.fail(Violation::LostData, text);
        }
        let client = Client::of(&self.member);
        let any = [1, first, first].map(|from| between(&mut self.random, from, last));
        for revision in any.into_iter().chain([first, first.max(last - 1)]) {
            read(&client, Read::At(revision), self.oracle);
        }
        client.watch(first + 1, |response| {
            // The type of a put is 0.
            let events = response.events.into_iter().map(|it| (it.kv.unwrap(), it.r#type != 0));
            let events: Vec<_> = events.collect();
            for changes in events.chunk_by(|a, b| a.0.mod_revision == b.0.mod_revision) {
                state.revision = changes[0].0.mod_revision;
                changes.iter().for_each(|(kv, is_deletion)| state.change(kv.clone(), *is_deletion));
                self.oracle.check("a watch", &state);
                self.oracle.count("standby: a watched revision is checked");
            }
            if response.canceled && response.compact_revision <= first {
                self.oracle.check_refusal("a watch", &response.cancel_reason, &[]);
            }
            !response.canceled && state.revision < last && !self.oracle.has_failed()
        });
    }

    fn check_following(&mut self, source: &Source<'_>) {
        if self.must_stop {
            let text = "the standby follows a source that is known to have another history";
            self.oracle.fail(Violation::LostData, text.to_owned());
        }
        let client = Client::of(&self.member);
        self.oracle.wait("the standby's leases", || match client.leases() {
            Ok(leases) if leases == source.leases => Ok(()),
            other => Err(format!("{other:?}, not {:?}", source.leases)),
        });
        self.oracle.wait("the standby's TTLs", || {
            let wrong = client.state().leases.into_iter().find(|(id, ttl_s)| *ttl_s != ttl_of(*id));
            wrong.map_or(Ok(()), |(id, ttl_s)| Err(format!("lease {id} has {ttl_s} s")))
        });
        self.wait_for_probes([true; 3]);
        self.oracle.wait("a status without an error", || {
            let (status, error) = self.status(&[]);
            if status["comparison"]["is_equal"] == false {
                self.oracle.fail(Violation::WrongStatus, format!("the keys are equal: {status}"));
            }
            error.map_or(Ok(()), Err)
        });
        self.oracle.count(match std::mem::take(&mut self.may_stop) {
            true => "standby: caught up after a loss of history",
            false => "standby: caught up",
        });
    }

    fn check_stopped(&mut self, reason: &str, source: &mut Source<'_>) {
        let causes = [("history", self.may_stop), ("restored", self.may_stop)];
        self.oracle.check_refusal("following", reason, &causes);
        (self.must_stop, self.has_stopped) = (true, true);
        // It must remember the mismatch, also once the source is no longer behind.
        self.member.kill();
        source.repeat_until(self.served.as_ref().map_or(0, |it| it.revision + 1));
        start(&mut self.member);
        if self.read(Read::Linearizable).is_some() || self.stop_reason().is_err() {
            let text = format!("after a restart, the standby has forgotten: {reason}");
            self.oracle.fail(Violation::WrongStatus, text);
        }
        if self.served.is_some() {
            self.wait_for_probes([false, false, true]);
        }
        self.check_history();
        self.oracle.count("standby: stopped, and kept its data through a restart");
        if 0 < self.random.below(5) && !self.oracle.has_failed() {
            self.replace(source);
        }
    }

    fn replace(&mut self, source: &mut Source<'_>) {
        self.oracle.trace("a new standby replaces the stopped one");
        self.member.kill();
        std::fs::remove_dir_all(self.member.data_directory()).unwrap();
        (self.served, self.may_stop, self.must_stop, self.has_stopped) = Default::default();
        start(&mut self.member);
        // Otherwise the next faults may meet its first snapshot.
        if 0 < self.random.below(4) {
            self.settle(source);
        }
    }
}
