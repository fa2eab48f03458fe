//! `corestone-cost PROTOCOL OPERATION` runs one fixed workload through `Shard::step`, and prints how many
//! operations it performed. `bench/cost/check.sh` runs it under callgrind. `corestone-cost steps` is the gate on
//! the longest step (`steps/`).
//!
//! Invariants:
//! - The shard's inputs, including its clock, are the same in every run.
//! - A workload whose calls fail ends with a panic, so that a refusal never passes for a cheap call.

mod steps;

use std::process::ExitCode;

use api::random::Random;
use cost::client::{Client, Protocol, Reply};
use cost::driver::Driver;
use cost::load::Load;

use crate::steps::requests::{Fields, call, call_for, named, numbered, put_with_lease};

/// The store, the writes and the checkpoint intervals are a tenth of those in `bench/README.md`'s
/// comparison of two builds. Callgrind then takes seconds, and the writes still cross two checkpoints.
const KEYS: u64 = 10_000;
const CALLS: u64 = 50_000;
const INTERVAL_DIVISOR: u32 = 10;
const VALUE: [u8; 256] = [b'v'; 256];
const CONNECTIONS: usize = 16;
const CALLS_EACH: usize = 16;
const WATCHED_PUTS: u64 = 10_000;
const LISTS: u64 = 400;
const LIST_KEYS: u64 = 500;
const LEASES: u64 = 1_000;
const LEASE_TTL_S: u64 = 600;
const HISTORY_KEYS: u64 = 20;
const HISTORY_PUTS: u64 = 20_000;
/// No workload needs nearly as many steps for one of its phases.
const STEPS_MAX: u64 = 100_000;

type Operation = fn(&mut Workload) -> u64;

const PROTOCOLS: [(&str, Protocol); 2] = [("grpc", Protocol::Grpc), ("binary", Protocol::Binary)];
const OPERATIONS: [(&str, Operation); 7] = [
    ("put", Workload::puts),
    ("get", Workload::gets),
    ("swap", Workload::swaps),
    ("event", Workload::events),
    ("listed-key", Workload::lists),
    ("renewal", Workload::renewals),
    ("replayed", Workload::replay),
];
/// The simulated client makes their calls only over gRPC.
const GRPC_OPERATIONS: [(&str, Operation); 3] = [
    ("hashed", Workload::hash),
    ("lease-key", Workload::lease_keys),
    ("txn-delete", Workload::deletion_in_txn),
];

/// The server's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // As in the server, no step returns memory to the kernel. Here that would also depend on the time.
    mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, -1);
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let Some(("steps", rest)) = arguments.split_first().map(|(first, rest)| (&**first, rest)) {
        return steps::main(rest);
    }
    let chosen = workloads().find(|(names, ..)| arguments == names);
    if let Some((_, protocol, operation)) = chosen {
        println!("{}", operation(&mut Workload::filled(protocol)));
    } else if arguments == ["--list"] {
        workloads().for_each(|(names, ..)| println!("{}", names.join(" ")));
    } else {
        eprintln!("usage: corestone-cost PROTOCOL OPERATION; --list prints the choices");
        eprintln!("       {}", steps::USAGE);
        return ExitCode::from(2);
    }
    ExitCode::SUCCESS
}

fn workloads() -> impl Iterator<Item = ([&'static str; 2], Protocol, Operation)> {
    PROTOCOLS.into_iter().flat_map(|(protocol_name, protocol)| {
        let further = GRPC_OPERATIONS.into_iter().filter(move |_| protocol == Protocol::Grpc);
        let all = OPERATIONS.into_iter().chain(further);
        all.map(move |(name, operation)| ([protocol_name, name], protocol, operation))
    })
}

struct Workload {
    load: Load,
    random: Random,
}

impl Workload {
    /// A store whose keys are all in durable pages.
    fn filled(protocol: Protocol) -> Workload {
        let driver = Driver::with_shorter_intervals(INTERVAL_DIVISOR);
        let load = Load::connected(driver, protocol, CONNECTIONS);
        let mut workload = Workload { load, random: Random::new(1) };
        // The stride is a prime, so every key is written once, out of order.
        let mut numbers = (0..KEYS).map(|number| number * 7_919 % KEYS);
        workload.run(KEYS, CALLS_EACH, |client, _| {
            client.put(&key(numbers.next().expect("there is a number per call")), &VALUE);
        });
        workload.load.driver.idle();
        workload
    }

    fn puts(&mut self) -> u64 {
        self.write(Client::put)
    }

    fn swaps(&mut self) -> u64 {
        self.write(Client::swap)
    }

    fn write(&mut self, write: fn(&mut Client, &[u8], &[u8])) -> u64 {
        self.load.driver.is_measured = true;
        self.run(CALLS, CALLS_EACH, |client, random| {
            write(client, &key(random.below(KEYS)), &VALUE);
        });
        self.load.driver.is_measured = false;
        assert!(0 < self.load.driver.checkpoints, "the count must include a checkpoint");
        self.run(1, 1, |client, _| client.list(&key(0), &key(1)));
        assert_eq!(self.load.clients[0].listed_revision, 1 + KEYS + CALLS, "some writes failed");
        CALLS
    }

    fn gets(&mut self) -> u64 {
        let before = self.load.total(|client| client.received_bytes);
        self.load.driver.is_measured = true;
        self.run(CALLS, CALLS_EACH, |client, random| client.get(&key(random.below(KEYS))));
        let received_bytes = self.load.total(|client| client.received_bytes) - before;
        assert!(CALLS * VALUE.len() as u64 <= received_bytes, "the gets returned no values");
        CALLS
    }

    /// Every connection watches all keys, so an event's count includes a sixteenth of its put.
    fn events(&mut self) -> u64 {
        self.run(CONNECTIONS as u64, 1, |client, _| client.watch(&key(0), &key(KEYS)));
        self.load.driver.is_measured = true;
        self.run(WATCHED_PUTS, CALLS_EACH, |client, random| {
            client.put(&key(random.below(KEYS)), &VALUE);
        });
        self.receive_key_values(WATCHED_PUTS * CONNECTIONS as u64)
    }

    fn lists(&mut self) -> u64 {
        self.load.driver.is_measured = true;
        self.run(LISTS, 1, |client, random| {
            let first = random.below(KEYS - LIST_KEYS);
            client.list(&key(first), &key(first + LIST_KEYS));
        });
        self.receive_key_values(LISTS * LIST_KEYS)
    }

    /// Each lease has been renewed twice already, like that of a client which has run for a while.
    fn renewals(&mut self) -> u64 {
        let mut leases = (1..=LEASES).cycle();
        let mut next = || leases.next().expect("a cycle has no end");
        self.run(LEASES, CALLS_EACH, |client, _| client.grant(next(), LEASE_TTL_S));
        self.run(2 * LEASES, CALLS_EACH, |client, _| client.renew(next()));
        self.load.driver.is_measured = true;
        self.run(CALLS, CALLS_EACH, |client, _| client.renew(next()));
        CALLS
    }

    /// Gives a few keys many versions, in durable pages.
    fn write_history(&mut self) {
        self.run(HISTORY_PUTS, CALLS_EACH, |client, random| {
            client.put(&key(random.below(HISTORY_KEYS)), &VALUE);
        });
        self.load.driver.idle();
    }

    fn replay(&mut self) -> u64 {
        self.write_history();
        self.load.driver.is_measured = true;
        let first_revision = (2 + KEYS).cast_signed();
        self.run(1, 1, |client, _| client.watch_from(&key(0), &key(KEYS), first_revision));
        self.receive_key_values(HISTORY_PUTS)
    }

    fn hash(&mut self) -> u64 {
        self.write_history();
        self.load.driver.is_measured = true;
        self.run(1, 1, |client, _| call(client, "Maintenance/HashKV", Fields::default()));
        KEYS + HISTORY_PUTS
    }

    fn lease_keys(&mut self) -> u64 {
        self.run(1, 1, |client, _| client.grant(1, LEASE_TTL_S));
        let mut keys = (0..KEYS).map(key);
        self.run(KEYS, CALLS_EACH, |client, _| {
            put_with_lease(client, &keys.next().expect("there is a key per call"), 1);
        });
        self.load.driver.idle();
        self.load.driver.is_measured = true;
        self.run(1, 1, |client, _| {
            call_for(client, "Lease/LeaseTimeToLive", numbered(1).number(2, 1), Reply::LeaseKeys);
        });
        self.receive_key_values(KEYS)
    }

    fn deletion_in_txn(&mut self) -> u64 {
        self.load.driver.is_measured = true;
        self.run(1, 1, |client, _| {
            let deletion = Fields::default().message(3, named(key(0)).bytes(2, key(KEYS)));
            call(client, "KV/Txn", Fields::default().message(2, deletion));
        });
        self.load.driver.is_measured = false;
        self.run(1, 1, |client, _| client.list(&key(0), &key(KEYS)));
        self.receive_key_values(0);
        1
    }

    fn run(&mut self, count: u64, each: usize, mut call: impl FnMut(&mut Client, &mut Random)) {
        let mut steps = 0..STEPS_MAX;
        let check = || steps.next().map(drop).ok_or("too many steps");
        let result = self.load.run(count, each, |client| call(client, &mut self.random), check);
        result.expect("every call gets a response");
    }

    /// Steps until the clients have exactly `count` key-values, and returns that number.
    fn receive_key_values(&mut self, count: u64) -> u64 {
        let received = |load: &Load| load.total(|client| client.key_values);
        for _ in 0..STEPS_MAX {
            if count <= received(&self.load) {
                break;
            }
            self.load.exchange(Driver::step);
        }
        assert_eq!(received(&self.load), count, "the number of key-values");
        count
    }
}

fn key(number: u64) -> Vec<u8> {
    format!("cost/{number:011}").into_bytes()
}
