//! The output of the `member` and `move-leader` commands.

use corestone_client::{ClusterMember, MemberAdded};
use net::etcd::proto::etcdserverpb as pb;

use super::Text;
use crate::ctl::json::Members;
use crate::ctl::printer::Format::{Fields, Json, Protobuf, Simple, Table};
use crate::ctl::printer::Output;
use crate::ctl::program::Program;

const COLUMNS: [&str; 6] = ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];

pub(in crate::ctl) const LIST: &Output<Vec<ClusterMember>> = &[
    (Simple, |out, members| out.rows(members.iter().map(row))),
    (Table, |out, members| out.table(&COLUMNS, members.iter().map(row))),
    (Json, |out, members| out.json(&Members::of(out.header, None, members, out.style.hex))),
    (Fields, |out, members| {
        out.fields_of(out.header, false);
        for member in members {
            out.id("ID", member.id);
            out.quoted("Name", &member.name);
            member.peer_urls.iter().for_each(|url| out.quoted("PeerURL", url));
            member.client_urls.iter().for_each(|url| out.quoted("ClientURL", url));
            out.field("IsLearner", member.is_learner);
            out.line("");
        }
    }),
    (Protobuf, |out, members| protobuf_list(out, members)),
];

/// The response, and whether the new member is a learner.
pub(in crate::ctl) const ADD: &Output<(MemberAdded, bool)> = &[
    (Simple, |out, (added, is_learner)| {
        simple_change(out, added.id, if *is_learner { "added as learner to" } else { "added to" })
    }),
    (Json, |out, (added, _)| json_change(out, Some(added.id), &added.members)),
    (Protobuf, |out, (added, _)| {
        out.protobuf(&pb::MemberAddResponse {
            header: Some(out.protobuf_header()),
            member: added.members.iter().find(|it| it.id == added.id).map(member),
            members: added.members.iter().map(member).collect(),
        })
    }),
];

/// A member's ID, what was done to it, and the members afterwards.
pub(in crate::ctl) const CHANGE: &Output<(u64, &str, Vec<ClusterMember>)> = &[
    (Simple, |out, (id, done, _)| simple_change(out, *id, done)),
    (Json, |out, (.., members)| json_change(out, None, members)),
    (Protobuf, |out, (.., members)| protobuf_list(out, members)),
];

/// etcd's response is an empty message.
pub(in crate::ctl) const MOVE_LEADER: &Output<str> = &[
    (Simple, |out, line| out.line(line)),
    (Fields, |out, line| out.line(line)),
    (Json, |out, _| out.line("{}")),
    (Protobuf, |_, _| {}),
];

fn simple_change(out: &mut Text, id: u64, done: &str) {
    out.line(format!("Member {id:16x} {done} cluster {:16x}", out.header.cluster_id));
}

fn json_change(out: &mut Text, added: Option<u64>, members: &[ClusterMember]) {
    let hex = out.style.hex && out.style.program == Program::Etcdctl;
    out.json(&Members::of(out.header, added, members, hex));
}

fn protobuf_list(out: &mut Text, members: &[ClusterMember]) {
    let (header, members) = (Some(out.protobuf_header()), members.iter().map(member).collect());
    out.protobuf(&pb::MemberListResponse { header, members });
}

fn member(member: &ClusterMember) -> pb::Member {
    let ClusterMember { id, name, peer_urls, client_urls, is_learner, .. } = member.clone();
    pb::Member { id, name, peer_urls, client_urls, is_learner }
}

fn row(member: &ClusterMember) -> Vec<String> {
    let status = if member.name.is_empty() { "unstarted" } else { "started" };
    vec![
        format!("{:x}", member.id),
        status.to_owned(),
        member.name.clone(),
        member.peer_urls.join(","),
        member.client_urls.join(","),
        member.is_learner.to_string(),
    ]
}
