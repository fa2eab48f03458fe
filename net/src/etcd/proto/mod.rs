//! The messages of the etcd v3 API as owned structs, generated from `net/proto/*.proto`, where
//! their fields are documented.
//!
//! The server uses these structs for infrequent RPCs. Frequent requests and responses have
//! hand-written codecs in [`super::decode`] and [`super::encode`], which tests compare with these
//! structs.
//!
//! The generated files are committed, so a build needs no generator. `tests/proto_generated.rs`
//! checks that they are current.
#![allow(missing_docs)]

#[rustfmt::skip]
pub mod authpb;
#[rustfmt::skip]
pub mod corestonepb;
#[rustfmt::skip]
pub mod etcdserverpb;
#[rustfmt::skip]
pub mod health;
#[rustfmt::skip]
pub mod mvccpb;
#[rustfmt::skip]
pub mod v3electionpb;
#[rustfmt::skip]
pub mod v3lockpb;
