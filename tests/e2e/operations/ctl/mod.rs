//! Tests `corestone ctl` against real members, and compares it with etcdctl where that is
//! installed.

mod accounts;
mod compare;
mod concurrency;
mod connections;
mod coordination;
mod differential;
mod host_names;
mod keyspace_choice;
mod maintenance;
mod slips;
mod snapshot;
mod streamed_get;
mod supervisor;
mod target;
mod terminal;
mod trouble;
