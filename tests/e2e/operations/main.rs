//! Tests real members the way operators run them: with etcd's configurations, launchers, networks
//! and certificates, and through the log, the metrics and `corestone ctl`.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap too")]

mod certificates;
mod configuration;
mod ctl;
mod doctor;
mod host;
mod http;
mod insight;
mod launchers;
mod logs;
mod monitoring;
mod network;
mod tracer;
