//! Keeps the samples of the last seconds and the last slow requests, for all groups of one core.
//!
//! Invariant: the number of samples has a fixed bound, whatever the numbers of keys, clients and groups.

use std::sync::Arc;

use super::{UserOfToken, user_of};
use crate::call::{Claim, PERIOD_S_MAX, Recent, Sample};

/// A period ends this long before the request for it, so that all its samples have arrived.
pub(super) const DELAY_US: u64 = 1_000_000;
/// Enough for the longest period on a member with 256 cores.
const SAMPLES_MAX: usize = 24 << 10;
const SLOW_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct SampleStore {
    recent: Recent,
    count: usize,
}

impl SampleStore {
    pub fn add(&mut self, mut batch: Vec<Sample>, users: UserOfToken<'_>, now_us: u64) {
        let Recent { batches, slow } = &mut self.recent;
        for sample in &mut batch {
            let user = user_of(&sample.claim, sample.group, users);
            sample.claim = user.map_or(Claim::Anonymous, Claim::Certified);
        }
        slow.extend(batch.extract_if(.., |sample| sample.weight == 0.0).map(Arc::new));
        slow.drain(..slow.len().saturating_sub(SLOW_MAX));
        if !batch.is_empty() {
            self.count += batch.len();
            batches.push_back(batch.into());
        }
        let kept_us = u64::from(PERIOD_S_MAX) * 1_000_000 + DELAY_US;
        let is_old = |sample: &Sample| sample.ended_us + kept_us < now_us;
        while let Some(oldest) = batches.front()
            && (SAMPLES_MAX < self.count || oldest.iter().all(is_old))
        {
            self.count -= oldest.len();
            batches.pop_front();
        }
    }

    /// A view that shares the samples.
    pub(super) fn recent(&self) -> Recent {
        self.recent.clone()
    }
}

#[cfg(test)]
mod tests {
    use api::keyspace::GroupKey;
    use net::etcd::method::Method;

    use super::*;

    #[test]
    fn the_store_is_bounded_and_keeps_no_token() {
        let sample = |ended_us, weight| Sample {
            group: GroupKey::OWN,
            method: Method::Put,
            key: Box::default(),
            client: None,
            claim: Claim::from_token(b"secret"),
            ended_us,
            latency_us: 0,
            request_bytes: 0,
            response_bytes: 0,
            code: 0,
            weight,
        };
        let (mut store, users) = (SampleStore::default(), &|_, _: &[u8]| Some("alice".into()));
        for _ in 0..200 {
            store.add([vec![sample(0, 1.0); 256], vec![sample(0, 0.0)]].concat(), users, 0);
        }
        let Recent { batches, slow } = store.recent();
        assert_eq!((batches.iter().map(|it| it.len()).sum(), slow.len()), (SAMPLES_MAX, SLOW_MAX));
        assert_eq!([batches[0][0].user(), slow[0].user()], ["alice"; 2]);

        store.add(vec![sample(12_000_000, 1.0)], users, 12_000_000);
        assert_eq!((store.count, store.recent.batches.len()), (1, 1));
    }
}
