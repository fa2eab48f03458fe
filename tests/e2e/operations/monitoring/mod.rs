//! Tests the metrics, and the alerts and the dashboard that are built on them.

mod causes;
mod cores;
mod families;
mod keyspaces;
mod rules;
mod values;

use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use kit::grpc::Client;
use kit::process::{IoDriver, Program, configured_or_installed};
use kit::runtime::block_on_within;
use kit::wait::TIMEOUT;
use prost_reflect::DynamicMessage;
use tonic::Status;

const CORESTONE: Program = Program::Corestone(IoDriver::Auto);

/// Sends one request in protobuf text format.
fn try_rpc(url: &str, method: &str, request: &str) -> Result<DynamicMessage, Status> {
    block_on_within(TIMEOUT, async { Client::connect(url).await.rpc(method, request).await })
}

/// Sends one request that must succeed.
pub fn rpc(url: &str, method: &str, request: &str) {
    try_rpc(url, method, request).unwrap_or_else(|error| panic!("{method} {request}: {error}"));
}

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

fn read(path: &str) -> String {
    std::fs::read_to_string(repository().join(path)).unwrap()
}

/// Runs Prometheus's `promtool` in the repository, with `input` on its standard input. Returns `None`
/// if it is not installed.
fn promtool(arguments: &[&str], input: &str) -> Option<Output> {
    let path = configured_or_installed("CORESTONE_TEST_PROMTOOL", &["promtool"])?;
    let mut command = Command::new(path);
    command.args(arguments).current_dir(repository());
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    Some(child.wait_with_output().unwrap())
}
