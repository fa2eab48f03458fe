//! Tests which cores serve the connections of a created keyspace.

use net::etcd::method::Method;
use net::etcd::proto::etcdserverpb as pb;
use shard::metrics::Scalar;

use super::hosting_member::HostingMember;
use super::routing::{Grpc, member, put, watch};

/// The stream of a connection's first call.
const WATCH: u32 = 1;

/// Opens connections on core 2, each with a watch.
fn connect(member: &mut HostingMember, keyspace: &str, count: usize) -> Vec<Grpc> {
    let open = |_| {
        let mut grpc = Grpc::connect(member, 2, &[]);
        assert_eq!(grpc.begin(keyspace, Method::Watch, &watch("k")), WATCH);
        grpc.exchange(member);
        grpc
    };
    (0..count).map(open).collect()
}

/// A member whose cores all know the keyspaces. `a` and `b` run on core 1.
fn informed_member() -> HostingMember {
    let mut member = member();
    member.create("everywhere", 3);
    member.publish(&[0, 1, 2]);
    member
}

#[test]
fn connections_beyond_the_first_eight_are_spread_with_their_watches() {
    let member = &mut informed_member();
    // The second round finds the places of the first free again.
    for _ in 0..2 {
        let mut clients = connect(member, "a", 8);
        assert_eq!(member.metric(Scalar::Connections), [0, 8, 0]);
        clients.extend(connect(member, "a", 22));
        assert_eq!(member.metric(Scalar::WatchStreams), [10; 3]);
        clients.iter_mut().for_each(|client| client.put(member, "a", "k").unwrap());
        for mut client in clients {
            client.exchange(member);
            let responses = client.messages::<pb::WatchResponse>(WATCH);
            assert_eq!(responses.iter().map(|it| it.events.len()).sum::<usize>(), 30);
            member.disconnect(client.connection);
        }
    }
    assert_eq!(member.metric(Scalar::Events), [600; 3]);
}

#[test]
fn shards_and_keyspaces_with_few_connections_keep_them_on_their_core() {
    let member = &mut informed_member();
    for (keyspace, count) in [("wide/0", 30), ("a", 8), ("b", 8)] {
        connect(member, keyspace, count);
    }
    assert_eq!(member.metric(Scalar::Connections), [0, 46, 0]);
}

#[test]
fn a_keyspace_spreads_only_where_it_outweighs_the_others() {
    let member = &mut informed_member();
    for shard in 0..3 {
        connect(member, &format!("everywhere/{shard}"), 20);
    }
    connect(member, "a", 21);
    assert_eq!(member.metric(Scalar::Connections), [20, 41, 20]);
    connect(member, "a", 9);
    assert_eq!(member.metric(Scalar::Connections), [23, 44, 23]);
}

#[test]
fn a_connection_that_cannot_move_counts_where_it_stays() {
    let member = &mut informed_member();
    member.refuses_moves = true;
    connect(member, "a", 8);
    member.refuses_moves = false;
    connect(member, "a", 16);
    assert_eq!(member.metric(Scalar::Connections), [8; 3]);
}

#[test]
fn a_stopping_core_serves_its_clients_on_other_cores() {
    let member = &mut informed_member();
    let mut clients = connect(member, "a", 9);
    let mut last = clients.pop().unwrap();
    clients.iter().for_each(|client| member.disconnect(client.connection));
    member.shut_down(1);
    member.run_for(200_000);
    let stream = last.begin("a", Method::Put, &put("k", 1));
    last.exchange(member);
    assert!(last.end(stream).is_some() && member.stopped_cores.is_empty());
    member.disconnect(last.connection);
    member.run_for(200_000);
    assert_eq!(member.stopped_cores, [1]);
}
