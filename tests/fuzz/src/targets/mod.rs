//! The list of targets. Each module has the functions `run` and `seeds` of a [`Target`].

mod archive;
mod archive_segment;
mod backup_file;
mod binary_protocol;
mod certificate;
mod certificate_path;
mod etcd_replay;
mod etcd_wal;
mod gateway_json;
mod http1;
mod http2;
mod peer_protocol;
mod protobuf;
mod revocation_list;
mod wal_recovery;

use crate::Target;

/// Lists each target, and gives it a test with this many mutations.
macro_rules! targets {
    ($($name:ident: $mutations:literal,)*) => {
        pub const TARGETS: &[Target] =
            &[$(Target { name: stringify!($name), run: $name::run, seeds: $name::seeds }),*];

        $(#[test]
        fn $name() {
            crate::replay::check(Target::named(stringify!($name)), $mutations);
        })*
    };
}

targets! {
    archive: 100,
    archive_segment: 2000,
    backup_file: 500,
    binary_protocol: 500,
    certificate: 1000,
    certificate_path: 300,
    etcd_replay: 200,
    etcd_wal: 200,
    gateway_json: 2000,
    http1: 2000,
    http2: 2000,
    peer_protocol: 2000,
    protobuf: 2000,
    revocation_list: 2000,
    wal_recovery: 500,
}
