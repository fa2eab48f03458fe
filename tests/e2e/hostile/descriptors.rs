//! Tests a member that can open no further file, as on a host whose file table is full.

use kit::grpc::Client;
use kit::process::{Member, Program};
use kit::runtime::block_on_within;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

use crate::TIMEOUT;

/// The first salt and the first token of a process need no descriptor.
pub fn login(program: &Program) {
    let member = Member::start(program, &["--bcrypt-cost=4"]);
    let process = Pid::from_raw(member.process_id().cast_signed());
    block_on_within(TIMEOUT, async {
        let client = Client::lazy(&member.client_url());
        client.rpc("KV.Put", r#"key: "connected""#).await.unwrap();
        let exhausted = Rlimit { current: Some(3), ..getrlimit(Resource::Nofile) };
        let usual = prlimit(process, Resource::Nofile, exhausted).unwrap();
        let root = r#"name: "root" password: "secret""#;
        for (method, request) in [
            ("Auth.UserAdd", root),
            ("Auth.UserGrantRole", r#"user: "root" role: "root""#),
            ("Auth.AuthEnable", ""),
            ("Auth.Authenticate", root),
        ] {
            client.rpc(method, request).await.expect(method);
        }
        prlimit(process, Resource::Nofile, usual).unwrap();
    });
}
