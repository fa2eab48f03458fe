//! Tests how small and long reads share a step.

use api::wire::Request;
use api::{PutRequest, RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest};
use sim::clients::binary::SimClient;
use sim::member::{SimMember, Storage, config};

const KEYS: usize = 4_000;

struct Readers {
    member: SimMember,
    small: SimClient,
    long: SimClient,
}

impl Readers {
    fn start() -> Readers {
        let mut member = SimMember::start(config(), Storage::default(), 1_000_000).unwrap();
        let [mut small, long] = [(); 2].map(|()| SimClient::connect(&mut member));
        let keys: Vec<_> = (0..KEYS).map(|number| format!("k{number:04}")).collect();
        for keys in keys.chunks(100) {
            let put = |key| PutRequest { key, value: &[7; 250], ..PutRequest::default() };
            let success = keys.iter().map(|key| RequestOp::Put(put(key.as_bytes()))).collect();
            let txn = Request::Txn(TxnRequest { success, ..TxnRequest::default() });
            small.call(&mut member, &txn).unwrap();
        }
        Readers { member, small, long }
    }

    /// Runs one step, at which the small reads arrive last.
    fn step(&mut self) {
        self.long.flush(&mut self.member);
        self.small.flush(&mut self.member);
        self.member.step();
        self.long.fetch(&mut self.member);
        self.small.fetch(&mut self.member);
    }

    /// The steps until a small read has its response. `each_step` is sent for the other client before each.
    fn steps_of(&mut self, request: &Request<'_>, each_step: Option<&Request<'_>>) -> usize {
        let id = self.small.send(request);
        let ends = |_: &usize| {
            each_step.into_iter().for_each(|request| _ = self.long.send(request));
            self.step();
            self.small.outcome(id).map(Result::unwrap).is_some()
        };
        (1..1_000).find(ends).expect("the read ends")
    }
}

fn range(key: &'static [u8], range_end: &'static [u8]) -> RangeRequest<'static> {
    RangeRequest { key, range_end, ..RangeRequest::default() }
}

/// Reads all keys for one row, which takes more than a step.
fn scan() -> Request<'static> {
    let (sort_order, sort_target) = (SortOrder::Descend, SortTarget::Create);
    Request::Range(RangeRequest { sort_order, sort_target, limit: 1, ..range(b"k", b"l") })
}

fn small_reads() -> [Request<'static>; 2] {
    let success = [b"k0001", b"k0002"].map(|key| RequestOp::Range(range(key, b""))).to_vec();
    [
        Request::Txn(TxnRequest { success, ..TxnRequest::default() }),
        Request::Range(range(b"k001", b"k002")),
    ]
}

#[test]
fn a_small_read_takes_no_more_steps_beside_long_ones() {
    let mut readers = Readers::start();
    let alone = small_reads().map(|request| readers.steps_of(&request, None));
    (0..40).for_each(|_| _ = readers.long.send(&scan()));
    assert_eq!(small_reads().map(|request| readers.steps_of(&request, Some(&scan()))), alone);
    assert!(readers.long.outcomes.is_empty(), "the long reads were running");
}

#[test]
fn a_burst_of_long_reads_begins_over_a_few_steps() {
    let mut readers = Readers::start();
    let [small, _] = small_reads();
    let alone = readers.steps_of(&small, None);
    (0..300).for_each(|_| _ = readers.long.send(&scan()));
    let steps = readers.steps_of(&small, None);
    assert!((alone + 3..alone + 8).contains(&steps), "{steps} steps, and {alone} alone");
}

#[test]
fn a_long_read_ends_during_a_flood_of_small_ones() {
    let mut readers = Readers::start();
    let ([_, small], id) = (small_reads(), readers.long.send(&scan()));
    let (mut steps, mut served) = (0, 0);
    while readers.long.outcome(id).is_none() {
        (0..400).for_each(|_| _ = readers.small.send(&small));
        readers.step();
        served = served.max(readers.small.outcomes.drain(..).count());
        steps += 1;
        assert!(steps <= 14, "the long read starves");
    }
    assert!((200..400).contains(&served), "a step served {served} small reads");
}
