//! Generates a tonic client from the etcd `.proto` files. protox parses them, so `protoc` is not
//! needed.

use std::path::Path;

fn main() {
    // Read the variable at run time, because the checkout may have moved since this script was
    // compiled.
    let here = std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets CARGO_MANIFEST_DIR");
    // A link to the files in `net`, which `cargo package` replaces with copies.
    let protos = Path::new(&here).join("proto");
    println!("cargo::rerun-if-changed={}", protos.display());
    let files = ["kv.proto", "auth.proto", "rpc.proto"];
    let descriptors = protox::compile(files, [protos]).expect("the .proto files are well formed");
    tonic_prost_build::configure()
        .build_server(false)
        .bytes(".")
        .compile_fds(descriptors)
        .expect("the generator accepts the descriptors");
}
