//! `Interval`, a range of keys with an explicit end. etcd's pairs of key and range end have special
//! cases that make them awkward to intersect.

/// The keys from `start` up to, but not including, `end`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interval {
    /// The first key.
    pub start: Vec<u8>,
    /// `None` if there is no end.
    pub end: Option<Vec<u8>>,
}

impl Interval {
    /// The keys that begin with `prefix`.
    pub fn of_prefix(prefix: &[u8]) -> Interval {
        let last = prefix.iter().rposition(|byte| *byte != u8::MAX);
        let end = last.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat());
        Interval { start: prefix.to_vec(), end }
    }

    /// The keys that are in both, if there are any.
    pub fn intersection(&self, other: &Interval) -> Option<Interval> {
        let start = std::cmp::max(&self.start, &other.start);
        let end = self.end.iter().chain(&other.end).min();
        end.is_none_or(|end| start < end)
            .then(|| Interval { start: start.clone(), end: end.cloned() })
    }
}
