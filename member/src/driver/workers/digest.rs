//! Computes the SHA-256 of backups. On a CPU without SHA instructions, AWS-LC is about twice as fast as
//! the portable code.

use api::keyspace::HostedId;
use aws_lc_rs::digest::{Context, SHA256};
use shard::effect::DigestJob;
use shard::input::{Digested, Input};

use super::thread::Worker;
use crate::base::error::Fault;
use crate::driver::of_group;

#[derive(Clone)]
pub(crate) struct DigestWorker;

impl Worker for DigestWorker {
    type Job = (Option<HostedId>, u64, DigestJob);
    type Report = Input;
    const NAME: &'static str = "digest";

    fn work(&mut self, (group, number, job): Self::Job) -> Result<Option<Input>, Fault> {
        let mut context: Box<Context> = match job.state {
            Some(state) => state.downcast().expect("the state is from the last job"),
            None => Box::new(Context::new(&SHA256)),
        };
        job.pieces.iter().for_each(|piece| context.update(piece));
        let result = match job.is_last {
            true => {
                Digested::Wholly(context.finish().as_ref().try_into().expect("it has 32 bytes"))
            }
            false => Digested::Partly(context),
        };
        Ok(Some(of_group(group, Input::DigestDone { number, result })))
    }
}
