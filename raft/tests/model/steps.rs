//! Computes each step of a replica once. The states of the group are combinations of far fewer
//! states of its replicas, so the search mostly copies pointers and hashes fingerprints.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use crate::replica::{Envelope, Goal, Output, Replica};

type FixedHasher = BuildHasherDefault<DefaultHasher>;

/// An immutable value that is compared and hashed by its fingerprint.
#[derive(Clone)]
pub struct Shared<T> {
    pub fingerprint: u64,
    value: Arc<T>,
}

impl<T: Hash> Shared<T> {
    pub fn new(value: T) -> Shared<T> {
        Shared { fingerprint: FixedHasher::default().hash_one(&value), value: Arc::new(value) }
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> PartialEq for Shared<T> {
    fn eq(&self, other: &Shared<T>) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.fingerprint);
    }
}

/// The result of an input.
pub enum Step {
    Taken { replica: Shared<Replica>, sent: Vec<Shared<Envelope>>, output: Output },
    Refused,
    Panicked,
}

#[derive(Default)]
pub struct Steps {
    known: HashMap<[u64; 2], Step, FixedHasher>,
    replicas: HashMap<u64, Shared<Replica>, FixedHasher>,
    /// What the steps so far have reached. As part of the states, this would multiply them.
    pub reached: BTreeSet<Goal>,
}

impl Steps {
    pub fn of(&mut self, replica: &Shared<Replica>, input: &Shared<Envelope>) -> &Step {
        self.known.entry([replica.fingerprint, input.fingerprint]).or_insert_with(|| {
            let mut next = Replica::clone(replica);
            let mut output = match catch_unwind(AssertUnwindSafe(|| next.handle(input))) {
                Ok(Some(output)) => output,
                Ok(None) => return Step::Refused,
                Err(_) => return Step::Panicked,
            };
            self.reached.extend(&output.goals);
            let next = Shared::new(next);
            let replica = self.replicas.entry(next.fingerprint).or_insert(next).clone();
            let sent = std::mem::take(&mut output.sent).into_iter().map(Shared::new).collect();
            Step::Taken { replica, sent, output }
        })
    }
}
