//! A member and the memory cgroup that limits it, with the loads and calls that phases send to it.

use std::cell::Cell;
use std::time::Duration;

use net::etcd::proto::etcdserverpb::{StatusRequest, StatusResponse};

use super::options::Options;
use crate::client::{CallError, Connection};
use crate::cluster::cgroup::{Cgroup, Gauge};
use crate::cluster::member::Member;
use crate::cluster::poll;
use crate::error::BenchError;
use crate::interrupt;
use crate::load::{DataSet, Distribution, Operation, Pacing, Plan, Running};

pub(super) struct Server<'a> {
    /// It comes first, so that its process has ended when the cgroup is removed.
    pub member: Member,
    cgroup: Cgroup,
    pub options: &'a Options,
    pub data: DataSet,
    /// The number of random loads so far.
    loads: Cell<u16>,
    /// The kills for memory that phases have reported.
    kills: Cell<u64>,
}

impl<'a> Server<'a> {
    pub fn new(member: Member, cgroup: Cgroup, options: &'a Options, data: DataSet) -> Server<'a> {
        Server { member, cgroup, options, data, loads: Cell::new(0), kills: Cell::new(0) }
    }

    /// The cgroup's counters, if the member runs in it or will.
    pub fn gauge(&self) -> Option<&Gauge> {
        self.member.placement.cgroup.as_ref().map(|_| self.cgroup.gauge())
    }

    /// The kills for memory since the last call, so that one between two phases is not missed.
    pub fn take_kills(&self) -> Option<u64> {
        let kills = self.gauge()?.kills()?;
        Some(kills - self.kills.replace(kills))
    }

    /// Puts the member's later processes under the limit.
    pub fn limit(&mut self) {
        self.member.placement.cgroup = Some(self.cgroup.directory().to_owned());
    }

    pub fn is_running(&self) -> bool {
        !self.member.is_stopped() && self.member.check().is_ok()
    }

    /// Makes a call that may take long. Ctrl-C ends the wait.
    pub fn call<T>(
        &self,
        call: impl AsyncFnOnce(&Connection) -> Result<T, CallError>,
    ) -> Result<T, BenchError> {
        let mut client = self.member.client()?;
        client.set_timeout(self.options.timeout());
        Ok(client.run(async |connection| Ok(interrupt::during(call(connection)).await))???)
    }

    pub fn status(&self) -> Result<StatusResponse, BenchError> {
        self.call(async |it| it.call("/etcdserverpb.Maintenance/Status", &StatusRequest {}).await)
    }

    pub fn revision(&self) -> Result<i64, BenchError> {
        Ok(self.call(Connection::status)?.revision)
    }

    /// The size of the pages in use.
    pub fn store_bytes(&self) -> Result<u64, BenchError> {
        Ok(self.status()?.db_size_in_use.cast_unsigned())
    }

    /// Sleeps for `time`, unless the member exits.
    pub fn wait(&self, time: Duration) -> Result<(), BenchError> {
        poll(time, || self.member.check().map(|()| None::<()>)).map(drop)
    }

    /// A closed loop on random keys of the store.
    pub fn random(&self, operation: Operation) -> Plan {
        let data = self.data.reseeded(self.loads.replace(self.loads.get().wrapping_add(1)));
        Plan {
            connections: self.options.clients.min(CONNECTIONS),
            pacing: Pacing::Closed { outstanding: self.options.clients },
            ..Plan::new(vec![self.member.endpoint()], operation, data)
        }
    }

    /// Gets of the hot key at a fixed rate, on their own connection. Its `fill` writes the key.
    pub fn hot_key(&self) -> Plan {
        let data = DataSet::new("hot/", 1, [0, self.options.value_bytes], Distribution::Uniform);
        Plan {
            connections: 1,
            pacing: Pacing::Open { per_s: HOT_GETS_PER_S },
            ..Plan::new(vec![self.member.endpoint()], Operation::Get, data)
        }
    }

    pub fn read_hot_key(&self) -> Result<Running, BenchError> {
        self.hot_key().start()
    }
}

const CONNECTIONS: usize = 16;
const HOT_GETS_PER_S: u32 = 200;
