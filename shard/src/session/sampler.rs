//! Samples the requests that end on one core, for `corestone ctl top`.
//!
//! Each request gets a priority: its cost divided by a random fraction. A batch keeps those with the
//! highest priorities, and the highest priority that it did not keep is its *threshold*. A kept request
//! stands for threshold / cost requests, or for itself alone if that is less than one.
//!
//! Invariants:
//! - The weighted sums of a batch are unbiased, and exact if the batch holds every request.
//! - A large or slow request costs more, so it is not lost among many small ones.
//! - A request that is not kept allocates nothing.
//!
//! Source: Duffield, Lund and Thorup, Priority sampling for estimation of arbitrary subset sums (2007).

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use api::random::Random;

use crate::call::Sample;

/// The samples in one batch of each core, together.
const MEMBER_SAMPLES_MAX: usize = 256;
const CORE_SAMPLES_MIN: usize = 4;
/// The newest slow requests that a batch keeps in addition.
const SLOW_MAX: usize = 16;
/// A batch is handed over at the first tick after it has reached this age.
const BATCH_US: u64 = 500_000;
/// This many bytes, or this much latency, cost as much as a request.
const COST_BYTES: u64 = 4 << 10;
const COST_US: u64 = 16 << 10;

/// The batch that one core is collecting.
pub(crate) struct Sampler {
    random: Random,
    threshold: f64,
    /// The priority and the index of each sample, lowest first. Positive floats sort as their bits do.
    priorities: BinaryHeap<Reverse<(u64, usize)>>,
    samples: Vec<Sample>,
    samples_max: usize,
    slow: VecDeque<Sample>,
    begun_us: u64,
}

impl Sampler {
    pub fn new(seed: u64, cores: u16) -> Sampler {
        Sampler {
            random: Random::new(seed),
            threshold: 0.0,
            priorities: BinaryHeap::new(),
            samples: Vec::new(),
            samples_max: (MEMBER_SAMPLES_MAX / usize::from(cores)).max(CORE_SAMPLES_MIN),
            slow: VecDeque::new(),
            begun_us: 0,
        }
    }

    /// Draws a request's priority, and returns it if the request is to be kept.
    #[inline]
    pub fn draw(&mut self, size_bytes: usize, latency_us: u64) -> Option<f64> {
        let fraction = f64::from(self.random.bits() as u32 | 1) / f64::from(u32::MAX);
        let priority = cost(size_bytes, latency_us) / fraction;
        (self.threshold < priority).then_some(priority)
    }

    pub fn keep(&mut self, priority: f64, sample: Sample) {
        if self.samples.is_empty() {
            self.begun_us = sample.ended_us;
        }
        if self.samples.len() < self.samples_max {
            self.priorities.push(Reverse((priority.to_bits(), self.samples.len())));
            return self.samples.push(sample);
        }
        let mut lowest = self.priorities.peek_mut().expect("the batch is full");
        let Reverse((bits, slot)) = *lowest;
        self.threshold = f64::from_bits(bits).min(priority);
        if bits < priority.to_bits() {
            (*lowest, self.samples[slot]) = (Reverse((priority.to_bits(), slot)), sample);
        }
    }

    /// Keeps a slow request, whether or not it is also a sample. It has no weight.
    pub fn keep_slow(&mut self, sample: Sample) {
        if self.slow.len() == SLOW_MAX {
            self.slow.pop_front();
        }
        self.slow.push_back(sample);
    }

    pub fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }

    /// Ends the batch if it is old enough, and returns it.
    pub fn take_due(&mut self, now_us: u64) -> Vec<Sample> {
        if self.is_empty() || now_us < self.begun_us + BATCH_US {
            return Vec::new();
        }
        let (mut batch, threshold) = (std::mem::take(&mut self.samples), self.threshold);
        for sample in &mut batch {
            let cost = cost(sample.request_bytes + sample.response_bytes, sample.latency_us);
            sample.weight = (threshold / cost).max(1.0);
        }
        batch.extend(self.slow.drain(..));
        self.threshold = 0.0;
        self.priorities.clear();
        batch
    }
}

#[inline]
fn cost(size_bytes: usize, latency_us: u64) -> f64 {
    f64::from((1 + size_bytes as u64 / COST_BYTES + latency_us / COST_US) as u32)
}

#[cfg(test)]
mod tests {
    use api::keyspace::GroupKey;
    use net::etcd::method::Method;

    use super::*;
    use crate::call::Claim;

    /// Samples requests with these sizes, and returns the batch.
    fn batch_of(sampler: &mut Sampler, sizes: impl Iterator<Item = usize>) -> Vec<Sample> {
        for (number, response_bytes) in sizes.enumerate() {
            let Some(priority) = sampler.draw(response_bytes, 0) else { continue };
            let sample = Sample {
                group: GroupKey::OWN,
                method: Method::Range,
                key: number.to_string().into_bytes().into(),
                client: None,
                claim: Claim::Anonymous,
                ended_us: 0,
                latency_us: 0,
                request_bytes: 0,
                response_bytes,
                code: 0,
                weight: 0.0,
            };
            sampler.keep(priority, sample);
            assert!(sampler.priorities.len() <= MEMBER_SAMPLES_MAX);
        }
        assert!(sampler.take_due(BATCH_US - 1).is_empty());
        sampler.take_due(BATCH_US)
    }

    #[test]
    fn a_batch_that_holds_every_request_is_exact() {
        let batch = batch_of(&mut Sampler::new(1, 1), 0..MEMBER_SAMPLES_MAX);
        assert_eq!(batch.len(), MEMBER_SAMPLES_MAX);
        assert!(batch.iter().all(|sample| sample.weight == 1.0));
    }

    #[test]
    fn a_batch_of_fixed_size_estimates_many_requests_and_keeps_the_one_large_one() {
        let (mut sampler, requests, batches) = (Sampler::new(1, 1), 50_000, 20);
        let mut estimate = 0.0;
        for _ in 0..batches {
            let sizes = (0..requests).map(|number| if number == 777 { 10 << 20 } else { 100 });
            let batch = batch_of(&mut sampler, sizes);
            assert_eq!(batch.len(), MEMBER_SAMPLES_MAX);
            assert!(batch.iter().any(|sample| *sample.key == *b"777" && sample.weight == 1.0));
            estimate += batch.iter().map(|sample| sample.weight).sum::<f64>();
        }
        let ratio = estimate / f64::from(requests * batches);
        assert!((0.95..1.05).contains(&ratio), "{ratio}");
    }
}
