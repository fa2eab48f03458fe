//! Computes the SHA-256 of backups.

use api::keyspace::HostedId;
use shard::effect::DigestJob;
use shard::input::{Digested, Input};

use super::thread::Worker;
use crate::base::checksum::Checksum;
use crate::base::error::Fault;
use crate::driver::of_group;

#[derive(Clone)]
pub(crate) struct DigestWorker;

impl Worker for DigestWorker {
    type Job = (Option<HostedId>, u64, DigestJob);
    type Report = Input;
    const NAME: &'static str = "digest";

    fn work(&mut self, (group, number, job): Self::Job) -> Result<Option<Input>, Fault> {
        let mut checksum: Box<Checksum> = match job.state {
            Some(state) => state.downcast().expect("the state is from the last job"),
            None => Box::default(),
        };
        job.pieces.iter().for_each(|piece| checksum.update(piece));
        let result = match job.is_last {
            true => Digested::Wholly(checksum.finish()),
            false => Digested::Partly(checksum),
        };
        Ok(Some(of_group(group, Input::DigestDone { number, result })))
    }
}
