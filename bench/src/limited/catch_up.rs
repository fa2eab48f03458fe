//! Adds a second member under a memory limit of its own, times how long it takes to receive the
//! store, and compares its keys with those of the first.
//!
//! Invariant: the new member is a learner, so the first member keeps its quorum whatever happens to
//! the new one.

use std::time::Duration;

use bytes::Bytes;
use net::etcd::proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, MemberUpdateRequest, RangeRequest,
    RangeResponse,
};

use super::meter::Meter;
use super::options::MEMBER_BYTES;
use super::results::Phase;
use super::run::Run;
use super::server::Server;
use crate::client::{Connection, printable};
use crate::cluster::member::Placement;
use crate::cluster::{check_directory, poll};
use crate::error::BenchError;
use crate::interrupt;

/// Runs the phases `catch-up` and `comparison`, and removes the new member.
pub(super) fn run<'a>(run: &mut Run<'a>, first: &mut Server<'a>) -> Result<(), BenchError> {
    run.ensure_running(first)?;
    match add_member(run, first) {
        Err(error) => drop(run.record("catch-up", Err(error))?),
        Ok(second) => {
            if run.record("catch-up", catch_up(first, &second))? {
                let meter = Meter::start(&[first, &second], None);
                let phase = meter.finish(&[first, &second], compare(first, &second));
                run.record("comparison", Ok(phase))?;
            }
        }
    }
    if first.is_running()
        && let Err(error) = remove_learners(first)
    {
        run.warn(format!("The new member was not removed from the cluster: {error}."));
    }
    Ok(())
}

fn add_member<'a>(run: &Run<'a>, first: &Server<'a>) -> Result<Server<'a>, BenchError> {
    check_directory(&first.options.servers.directory, first.store_bytes()? + MEMBER_BYTES)?;
    // A kept store has the peer URL, and perhaps the learner, of an earlier run.
    remove_learners(first)?;
    let [_, peer_url, _] = first.member.urls();
    let id = first.call(Connection::status)?.member_id;
    let update = MemberUpdateRequest { id, peer_urls: vec![peer_url] };
    first.member.client()?.call::<_, ()>("/etcdserverpb.Cluster/MemberUpdate", &update)?;

    let cgroup = run.cgroup()?;

    let joiner = first.member.joiner()?;
    let add = MemberAddRequest { peer_urls: vec![joiner.peer_url()], is_learner: true };
    first.member.client()?.call::<_, MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &add)?;
    let member = joiner.launch(Placement::within(&cgroup))?;
    Ok(Server::new(member, cgroup, first.options, first.data.clone()))
}

fn remove_learners(server: &Server<'_>) -> Result<(), BenchError> {
    let mut client = server.member.client()?;
    for learner in client.members()?.iter().filter(|member| member.is_learner) {
        let remove = MemberRemoveRequest { id: learner.id };
        client.call::<_, ()>("/etcdserverpb.Cluster/MemberRemove", &remove)?;
    }
    Ok(())
}

/// Waits until `second` serves a read at the revision of `first`.
fn catch_up(first: &Server<'_>, second: &Server<'_>) -> Result<Phase, BenchError> {
    let (revision, store_bytes) = (first.revision()?, first.store_bytes()?);
    let meter = Meter::with_launched(&[first], Some(second), Some(first.read_hot_key()?));
    let request = RangeRequest { revision, ..range_from(second, 0) };
    let mut last_error = String::new();
    let waited = poll(first.options.timeout(), || {
        first.member.check().and_then(|()| second.member.check())?;
        let read = second.member.client().and_then(|mut client| {
            client.set_timeout(Duration::from_secs(2));
            client.call::<_, RangeResponse>(RANGE, &request)
        });
        Ok(read.map_err(|error| last_error = error.to_string()).ok())
    });
    let work = waited.and_then(|read| match read {
        Some(_) => Ok(Phase { transferred_bytes: Some(store_bytes), ..Phase::default() }),
        None => Err(BenchError::Member(format!("it did not catch up in time ({last_error})"))),
    });
    Ok(meter.finish(&[first, second], work))
}

/// Compares runs of keys all over the store: their values, their revisions, and the number of keys
/// that follow them.
fn compare(first: &Server<'_>, second: &Server<'_>) -> Result<Phase, BenchError> {
    let (mut clients, mut keys) = ([first.member.client()?, second.member.client()?], 0);
    let stride = first.data.keys().div_ceil(SAMPLES).max(SAMPLE_KEYS);
    for slot in (0..first.data.keys()).step_by(stride as usize) {
        interrupt::check()?;
        let request = range_from(first, slot);
        let [ours, theirs] =
            clients.each_mut().map(|it| it.call::<_, RangeResponse>(RANGE, &request));
        let (ours, theirs) = (ours?, theirs?);
        if ours.kvs != theirs.kvs
            || [ours.count, theirs.count] != [(first.data.keys() - slot) as i64; 2]
        {
            let key = printable(&String::from_utf8_lossy(&request.key));
            return Err(BenchError::Other(format!("the members differ at or after the key {key}")));
        }
        keys += ours.kvs.len() as u64;
    }
    Ok(Phase { keys: Some(keys), ..Phase::default() })
}

/// A read of a few keys that a learner serves, beginning with key number `slot`.
fn range_from(server: &Server<'_>, slot: u64) -> RangeRequest {
    let mut key = Vec::new();
    server.data.write_key(slot, &mut key);
    RangeRequest {
        key: key.into(),
        range_end: Bytes::from_static(b"\0"),
        limit: SAMPLE_KEYS as i64,
        serializable: true,
        ..RangeRequest::default()
    }
}

const RANGE: &str = "/etcdserverpb.KV/Range";
const SAMPLES: u64 = 2_000;
const SAMPLE_KEYS: u64 = 10;
