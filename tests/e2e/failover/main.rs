//! Directed tests of `corestone-client` with real members: which member it uses, when its watches resume,
//! and how long its leases and locks last.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

mod backlog;
mod computed;
mod coordination;
mod endurance;
mod failing_jobs;
mod fences;
mod finishing;
mod history;
mod last_release;
mod leases;
mod locks;
mod members;
mod pipeline;
mod protocol;
mod queues;
mod recipes;
mod repeats;
mod settings;
mod streams;
mod support;
mod trio;
mod waiters;
