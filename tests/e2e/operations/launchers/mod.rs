//! Tests how a member starts beside other programs' files, and through discovery.

mod directories;
mod discovery_service;
mod dns;
mod joining;
pub mod private_dns;

use kit::grpc::Client;
use kit::process::{IoDriver, Member, Program, StartError, etcd};
use kit::runtime::block_on_within;
use kit::wait::TIMEOUT;
use prost::Message;
use prost_reflect::DynamicMessage;
use tonic::Status;

const CORESTONE: Program = Program::Corestone(IoDriver::Portable);

/// A member that has not been started.
fn named(program: &Program, name: &str) -> Member {
    let mut member = Member::unstarted(program, &[]);
    member.set_name(name);
    member
}

/// Asserts that the member does not start, and that its log has `text`.
#[track_caller]
fn assert_refused(member: &mut Member, text: &str) {
    match member.try_restart() {
        Err(StartError::Exited(log)) => assert!(log.contains(text), "expected {text:?} in:\n{log}"),
        other => panic!("expected a refusal with {text:?}, got {other:?}"),
    }
}

/// Waits until the member has logged `text`, and returns that line.
#[track_caller]
fn logged(member: &Member, text: &str) -> String {
    member.log().wait_for(text, TIMEOUT).unwrap_or_else(|| panic!("the log has no {text:?}"))
}

/// Calls a gRPC method with a request in protobuf text format.
fn call(member: &Member, method: &str, request: &str) -> Result<DynamicMessage, Status> {
    let call = async { Client::connect(&member.client_url()).await.rpc(method, request).await };
    block_on_within(TIMEOUT, call)
}

/// A cluster's ID, and the ID, name and peer URLs of each member.
type Membership = (u64, Vec<(u64, String, Vec<String>)>);

/// Waits until all members serve, checks that they agree on the membership, and returns it.
fn membership_of(members: &mut [Member]) -> Membership {
    members.iter_mut().for_each(|member| member.wait_until_ready().unwrap());
    let list = |member: &Member| {
        let bytes =
            call(member, "Cluster.MemberList", "linearizable: true").unwrap().encode_to_vec();
        let list = net::etcd::proto::etcdserverpb::MemberListResponse::decode(&*bytes).unwrap();
        let mut members: Vec<_> =
            list.members.into_iter().map(|it| (it.id, it.name, it.peer_urls)).collect();
        members.sort();
        (list.header.unwrap().cluster_id, members)
    };
    let lists: Vec<_> = members.iter().map(list).collect();
    assert!(lists.iter().all(|list| *list == lists[0]), "{lists:?}");
    assert_eq!(lists[0].1.len(), members.len(), "{lists:?}");
    lists[0].clone()
}

/// Replaces the members with new ones of `program`, on the same URLs, and returns their membership.
fn membership_after_replacing(members: &mut [Member], program: &Program) -> Membership {
    members.iter_mut().for_each(Member::kill);
    for member in &mut *members {
        std::fs::remove_dir_all(member.data_directory()).unwrap();
        member.set_program(program.clone());
        member.spawn();
    }
    membership_of(members)
}
