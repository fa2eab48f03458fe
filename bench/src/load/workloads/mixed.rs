//! The mixed workload: linearizable gets and puts of the same keys. Every 100 consecutive calls
//! hold exactly the stated number of gets, with the puts spread evenly between them.

use super::get::Getter;
use super::put::Putter;
use std::rc::Rc;

use crate::client::{Connection, Consistency};
use crate::error::BenchError;
use crate::load::generator::{Failure, Generator, Worker};
use crate::load::recorder::{Call, Done};

pub(super) async fn run(generator: &Rc<Generator>, get_percent: u8) -> Result<(), BenchError> {
    let worker = |_| Mixer {
        get_percent,
        getter: Getter::new(Consistency::Linearizable),
        putter: Putter::default(),
    };
    generator.drive(generator.worker_numbers().map(worker)).await
}

struct Mixer {
    get_percent: u8,
    getter: Getter,
    putter: Putter,
}

impl Worker for Mixer {
    async fn call(
        &mut self,
        generator: &Generator,
        connection: &Connection,
        call: Call,
    ) -> Result<Done, Failure> {
        // Counted within the thread, or one thread could get all the puts.
        if is_get(call.index / generator.stripe().step, self.get_percent) {
            self.getter.call(generator, connection, call).await
        } else {
            self.putter.call(generator, connection, call).await
        }
    }
}

fn is_get(number: u64, get_percent: u8) -> bool {
    number % 100 * u64::from(get_percent) % 100 < u64::from(get_percent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_hundred_calls_hold_the_stated_share_of_gets() {
        for percent in 0..=100 {
            let gets = (37..137).filter(|number| is_get(*number, percent)).count();
            assert_eq!(gets, usize::from(percent));
        }
    }
}
