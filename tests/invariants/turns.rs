//! Tests that the keyspaces of a core take turns: a quiet one is served within a few steps, and a
//! noisy one cannot make those steps long.

use api::keyspace::HostedId;
use net::etcd::method::Method;
use net::etcd::proto::authpb::UserAddOptions;
use net::etcd::proto::etcdserverpb as pb;
use shard::config::Config;
use shard::input::CoreId;
use shard::limits::{CONTENTION_US, STEP_OUTPUT_BYTES_MAX, WAL_SHARE_BYTES};
use shard::metrics::Scalar;
use shard::turns::{KeyspaceId, Turns};

use super::hosting_member::HostingMember;
use super::routing::{Grpc, put, watch};

const CORE: u16 = 1;
const OTHER_CORE: u16 = 2;
const CONNECTIONS: usize = 16;

/// A core with a quiet keyspace and a noisy one, both of which are active.
struct Neighbours {
    member: HostingMember,
    quiet: Grpc,
    noisy: Vec<Grpc>,
    /// The unfinished calls of the noisy keyspace, each with the index of its connection.
    calls: Vec<(usize, u32)>,
}

/// The most that the noisy keyspace got in one step.
#[derive(Debug, Default)]
struct Peak {
    responses: usize,
    sent_bytes: usize,
    events: u64,
}

impl Neighbours {
    /// The noisy connections first read from `noisy`. `wide` has every third shard on the core.
    fn start(noisy: &str) -> Neighbours {
        Neighbours::start_on(CORE, noisy, |_| {})
    }

    /// The noisy connections are on `core`.
    fn start_on(core: u16, noisy: &str, adjust: fn(&mut Config)) -> Neighbours {
        let mut member = HostingMember::start_with(adjust);
        member.refuses_moves = true;
        for (name, shards) in [("quiet", 1), ("noisy", 1), ("wide", 3 * CONNECTIONS as u16)] {
            member.create(name, shards);
        }
        member.publish(&[CORE.into(), core.into()]);
        member.run_for(2_000_000);
        let mut connect = |core, keyspace| {
            let mut grpc = Grpc::connect(&mut member, core, &[]);
            grpc.begin(keyspace, Method::Range, &list());
            grpc.exchange(&mut member);
            grpc
        };
        let quiet = connect(CORE, "quiet");
        let noisy = (0..CONNECTIONS).map(|_| connect(core, noisy)).collect();
        Neighbours { member, quiet, noisy, calls: Vec::new() }
    }

    /// Opens `count` more connections to `noisy` on `core`.
    fn add_noisy(&mut self, core: u16, count: usize) {
        for _ in 0..count {
            let mut grpc = Grpc::connect(&mut self.member, core, &[]);
            grpc.put(&mut self.member, "noisy", "k").unwrap();
            self.noisy.push(grpc);
        }
    }

    /// Queues `count` noisy calls on each connection.
    fn flood(
        &mut self,
        count: usize,
        keyspace: &str,
        method: Method,
        request: &impl prost::Message,
    ) {
        for (index, grpc) in self.noisy.iter_mut().enumerate() {
            self.calls.extend((0..count).map(|_| (index, grpc.begin(keyspace, method, request))));
        }
    }

    /// Runs one step, in which the quiet keyspace's input arrives last.
    fn step(&mut self, peak: &mut Peak) {
        let Neighbours { member, quiet, noisy, calls } = self;
        let events = |member: &HostingMember| member.metric(Scalar::Events)[usize::from(CORE)];
        let mut poll = |member: &mut HostingMember| {
            let sent_bytes: usize = noisy.iter_mut().map(|grpc| grpc.poll(member)).sum();
            quiet.poll(member);
            sent_bytes
        };
        let before = (calls.len(), events(member));
        poll(member);
        member.step(CoreId(CORE));
        member.step(CoreId(0));
        member.step(CoreId(OTHER_CORE));
        peak.sent_bytes = peak.sent_bytes.max(poll(member));
        calls.retain(|(index, stream)| noisy[*index].end(*stream).transpose().unwrap().is_none());
        peak.responses = peak.responses.max(before.0 - calls.len());
        peak.events = peak.events.max(events(member) - before.1);
    }

    /// Makes a quiet put, which must need only the steps before and after its sync.
    fn put_quietly(&mut self, peak: &mut Peak) {
        let stream = self.quiet.begin("quiet", Method::Put, &put("k", 1));
        (0..2).for_each(|_| self.step(peak));
        assert_eq!(self.quiet.end(stream), Some(Ok(())), "{peak:?}");
    }

    /// Makes quiet puts until all noisy calls have succeeded.
    fn finish(&mut self) -> Peak {
        let mut peak = Peak::default();
        for _ in 0..2_000 {
            self.put_quietly(&mut peak);
            if self.calls.is_empty() {
                assert_eq!(self.member.metric(Scalar::IoBackpressure), [0; 3]);
                return peak;
            }
        }
        panic!("{} noisy calls never end", self.calls.len());
    }
}

fn list() -> pb::RangeRequest {
    pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() }
}

#[test]
fn a_flood_of_puts_pauses_only_its_own_connections() {
    for keyspace in ["noisy", "default"] {
        let mut core = Neighbours::start(keyspace);
        core.flood(60, keyspace, Method::Put, &put("k", 1_000));
        core.put_quietly(&mut Peak::default());
        assert!(core.noisy.iter().all(|grpc| core.member.is_paused(grpc.connection)));
        let peak = core.finish();
        assert!(peak.responses <= 64, "{keyspace}: {peak:?}");
        assert!(!core.noisy.iter().any(|grpc| core.member.is_paused(grpc.connection)));
    }
}

#[test]
fn calls_from_another_core_take_turns_in_order_and_pause_their_connections() {
    let mut core = Neighbours::start_on(OTHER_CORE, "noisy", |_| {});
    core.flood(60, "noisy", Method::Put, &put("k", 1_000));
    let calls = core.calls.clone();
    core.put_quietly(&mut Peak::default());
    assert!(core.noisy.iter().all(|grpc| core.member.is_paused(grpc.connection)));
    let peak = core.finish();
    assert!(peak.responses <= 64, "{peak:?}");
    assert!(!core.noisy.iter().any(|grpc| core.member.is_paused(grpc.connection)));
    assert!(calls.into_iter().is_sorted_by_key(|(index, stream)| {
        (index, core.noisy[index].messages::<pb::PutResponse>(stream)[0].header.unwrap().revision)
    }));
}

#[test]
fn calls_from_another_core_wait_only_within_their_memory_and_not_for_a_hung_disk() {
    let mut core = Neighbours::start_on(OTHER_CORE, "noisy", |config| {
        // This leaves 5 MB for calls.
        (config.storage.memory_budget_bytes, config.clients.max_request_bytes) = (32 << 20, 8_000);
    });
    core.member.hold_wals();
    core.flood(150, "noisy", Method::Put, &put("k", 3_000));
    let Neighbours { mut member, mut noisy, calls, .. } = core;
    // These clients ignore the pause, as input that was read before it does.
    noisy.iter_mut().for_each(|grpc| grpc.exchange(&mut member));
    let refused = Some(Err(api::status::TOO_MANY_REQUESTS));
    assert!(calls.iter().any(|(index, stream)| noisy[*index].end(*stream) == refused));
    assert!(noisy.iter().any(|grpc| member.is_paused(grpc.connection)));
    member.run_for(2 * CONTENTION_US);
    assert!(!noisy.iter().any(|grpc| member.is_paused(grpc.connection)));
    member.release_wals();
    noisy.iter_mut().for_each(|grpc| grpc.exchange(&mut member));
    assert!(calls.iter().all(|(index, stream)| noisy[*index].end(*stream).is_some()));
}

#[test]
fn many_connections_on_another_core_wait_with_one_large_put_each() {
    let mut core = Neighbours::start_on(OTHER_CORE, "noisy", |config| {
        // This leaves 7 MB for calls.
        (config.storage.memory_budget_bytes, config.clients.max_request_bytes) =
            (32 << 20, 300_000);
    });
    core.add_noisy(OTHER_CORE, 48);
    core.put_quietly(&mut Peak::default());
    core.member.hold_wals();
    for index in 0..core.noisy.len() {
        let stream = core.noisy[index].begin("noisy", Method::Put, &put("k", 256 << 10));
        core.calls.push((index, stream));
        (0..2).for_each(|_| core.step(&mut Peak::default()));
    }
    assert!(core.noisy.iter().all(|grpc| core.member.is_paused(grpc.connection)));
    core.member.release_wals();
    // The pause stops only reading, so it does not cover puts that are all read in one step.
    for (index, stream) in core.calls {
        core.noisy[index].exchange(&mut core.member);
        assert_eq!(core.noisy[index].end(stream), Some(Ok(())));
    }
    assert!(!core.noisy.iter().any(|grpc| core.member.is_paused(grpc.connection)));
}

#[test]
fn streams_on_another_core_go_on_while_puts_wait_for_the_wal() {
    let mut core = Neighbours::start_on(OTHER_CORE, "noisy", |_| {});
    let mut reader = core.noisy.remove(0);
    for key in 0..40 {
        reader.begin("noisy", Method::Put, &put(&key.to_string(), 200_000));
        reader.exchange(&mut core.member);
    }
    let stream = reader.begin("noisy", Method::RangeStream, &list());
    reader.poll(&mut core.member);
    (0..5).for_each(|_| core.put_quietly(&mut Peak::default()));
    core.member.hold_wals();
    core.flood(2, "noisy", Method::Put, &put("k", 20_000));
    (0..20).for_each(|_| core.step(&mut Peak::default()));
    reader.exchange(&mut core.member);
    assert_eq!(reader.end(stream), Some(Ok(())));
}

#[test]
fn an_event_from_another_core_leaves_a_keyspace_its_full_steps() {
    let (mut core, mut peak) = (Neighbours::start("noisy"), Peak::default());
    core.quiet.begin("default", Method::Watch, &watch("k"));
    core.quiet.exchange(&mut core.member);
    core.member.run_for(CONTENTION_US);
    Grpc::connect(&mut core.member, 0, &[]).put(&mut core.member, "default", "k").unwrap();
    assert_eq!(core.member.metric(Scalar::Events)[usize::from(CORE)], 1);
    core.noisy.truncate(4);
    core.flood(60, "noisy", Method::Put, &put("k", 1));
    (0..2).for_each(|_| core.step(&mut peak));
    assert_eq!(peak.responses, 240);
}

#[test]
fn a_keyspace_gets_no_more_puts_per_step_by_using_two_cores() {
    let [local, spread] = [CORE, OTHER_CORE].map(|second| {
        let mut core = Neighbours::start_on(second, "noisy", |_| {});
        core.add_noisy(CORE, CONNECTIONS);
        core.flood(60, "noisy", Method::Put, &put("k", 1));
        let calls = core.calls.len();
        (0..10).for_each(|_| core.put_quietly(&mut Peak::default()));
        calls - core.calls.len()
    });
    assert!(0 < spread && spread <= local * 5 / 4, "{spread} against {local}");
}

#[test]
fn waiting_calls_without_credentials_leave_capacity_for_a_new_connection() {
    let (mut member, ..) = flood_without_credentials(OTHER_CORE);
    let mut newcomers: Vec<_> =
        (0..200).map(|_| Grpc::connect(&mut member, OTHER_CORE, &[])).collect();
    let mut streams = Vec::new();
    for batch in newcomers.chunks_mut(20) {
        for grpc in batch {
            streams.push(grpc.begin("quiet", Method::Put, &put("k", 50_000)));
            grpc.poll(&mut member);
        }
        while member.step(CoreId(OTHER_CORE)) {}
        member.step(CoreId(CORE));
    }
    // Each call gets as far as the check of its credentials.
    for (grpc, stream) in newcomers.iter_mut().zip(streams) {
        grpc.exchange(&mut member);
        assert_eq!(grpc.end(stream), Some(Err(api::status::USER_EMPTY)));
    }
}

/// Turns authentication on in a keyspace, and sends puts to it through `core` without credentials.
/// Returns a connection on that core which the keyspace has accepted, and those of the strangers.
fn flood_without_credentials(core: u16) -> (HostingMember, Grpc, Vec<Grpc>) {
    let Neighbours { mut member, mut noisy, .. } = Neighbours::start_on(core, "quiet", |_| {});
    let mut quiet = noisy.remove(0);
    let options = Some(UserAddOptions { no_password: true });
    let (name, user, role) = ("root".into(), "root".into(), "root".into());
    quiet.begin(
        "quiet",
        Method::UserAdd,
        &pb::AuthUserAddRequest { name, options, ..Default::default() },
    );
    quiet.exchange(&mut member);
    quiet.begin("quiet", Method::UserGrantRole, &pb::AuthUserGrantRoleRequest { user, role });
    let enabling = quiet.begin("quiet", Method::AuthEnable, &pb::AuthEnableRequest {});
    quiet.exchange(&mut member);
    assert_eq!(quiet.end(enabling), Some(Ok(())));
    member.run_for(200_000);
    let mut connect = |keyspace| {
        let mut grpc = Grpc::connect(&mut member, core, &[]);
        grpc.begin(keyspace, Method::Range, &list());
        grpc.exchange(&mut member);
        grpc
    };
    let mut strangers: Vec<_> = (0..CONNECTIONS).map(|_| connect("quiet")).collect();
    connect("noisy");
    for grpc in &mut strangers {
        for _ in 0..60 {
            grpc.begin("quiet", Method::Put, &put("k", 1_000));
        }
        grpc.poll(&mut member);
    }
    member.step(CoreId(core));
    (member, quiet, strangers)
}

#[test]
fn callers_without_credentials_do_not_use_the_turns_of_a_keyspace_from_another_core() {
    let (mut member, mut quiet, _) = flood_without_credentials(OTHER_CORE);
    (0..100).for_each(|_| _ = member.step(CoreId(OTHER_CORE)));
    let stream = quiet.begin("quiet", Method::Status, &pb::StatusRequest {});
    for core in [OTHER_CORE, CORE, OTHER_CORE] {
        quiet.poll(&mut member);
        member.step(CoreId(core));
    }
    quiet.poll(&mut member);
    assert!(quiet.end(stream).is_some());
}

#[test]
fn callers_without_credentials_do_not_use_the_turns_of_a_keyspace() {
    let (member, quiet, strangers) = flood_without_credentials(CORE);
    assert!(strangers.iter().all(|grpc| member.is_paused(grpc.connection)));
    assert!(!member.is_paused(quiet.connection));
}

#[test]
fn a_keyspace_that_is_alone_again_gets_full_steps() {
    let (mut core, mut peak) = (Neighbours::start("noisy"), Peak::default());
    core.member.run_for(CONTENTION_US);
    core.flood(15, "noisy", Method::Put, &put("k", 1));
    (0..2).for_each(|_| core.step(&mut peak));
    assert_eq!(peak.responses, 15 * CONNECTIONS);
}

#[test]
fn the_connections_of_a_keyspace_share_its_turn_to_send() {
    let mut core = Neighbours::start("noisy");
    for key in 0..40 {
        core.noisy[0].begin("noisy", Method::Put, &put(&key.to_string(), 20_000));
    }
    core.noisy[0].exchange(&mut core.member);
    core.flood(1, "noisy", Method::Range, &list());
    let peak = core.finish();
    assert!(peak.sent_bytes <= 3 * STEP_OUTPUT_BYTES_MAX, "{peak:?}");
}

#[test]
fn the_shards_of_a_keyspace_share_its_turn() {
    let mut core = Neighbours::start("wide/0");
    // The entries of all shards become committed at once.
    core.member.hold_wals();
    let everything =
        pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false };
    for shard in 0..CONNECTIONS {
        core.flood(4, &format!("wide/{}", 3 * shard), Method::DeleteRange, &everything);
    }
    (0..200).for_each(|_| core.step(&mut Peak::default()));
    core.member.release_wals();
    let peak = core.finish();
    assert!(peak.responses <= 256, "{peak:?}");
}

#[test]
fn watch_events_count_toward_the_turn_of_their_keyspace() {
    const WATCHES: u64 = 32 * CONNECTIONS as u64;
    const PUTS: u64 = 4 * CONNECTIONS as u64;
    let mut core = Neighbours::start("noisy");
    let create_watches = |core: &mut Neighbours, start_revision| {
        let mut request = watch("k");
        if let Some(pb::watch_request::RequestUnion::CreateRequest(it)) = &mut request.request_union
        {
            it.start_revision = start_revision;
        }
        core.flood(32, "noisy", Method::Watch, &request);
        core.calls.clear();
    };
    create_watches(&mut core, 0);
    core.noisy.iter_mut().for_each(|grpc| grpc.exchange(&mut core.member));
    core.flood(4, "noisy", Method::Put, &put("k", 1));
    let mut peak = core.finish();
    assert!(peak.events <= 2 * WATCHES, "{peak:?}");
    // As many again read the same events from history.
    create_watches(&mut core, 1);
    (0..100).for_each(|_| core.put_quietly(&mut peak));
    assert!(peak.events <= 8 * WATCHES, "{peak:?}");
    assert_eq!(core.member.metric(Scalar::Events)[usize::from(CORE)], 2 * WATCHES * PUTS);
}

#[test]
fn a_keyspace_cannot_queue_more_than_its_share_in_the_wal() {
    for from in [CORE, OTHER_CORE] {
        let mut core = Neighbours::start_on(from, "noisy", |_| {});
        let written =
            |core: &Neighbours| core.member.metric(Scalar::WalWriteBytes)[usize::from(CORE)];
        let before = written(&core);
        core.member.hold_wals();
        core.flood(10, "noisy", Method::Put, &put("k", 20_000));
        (0..200).for_each(|_| core.step(&mut Peak::default()));
        core.member.release_wals();
        core.put_quietly(&mut Peak::default());
        assert!(written(&core) - before <= 4 * WAL_SHARE_BYTES as u64);
        core.finish();
    }
}

#[test]
fn a_full_wal_refuses_only_the_keyspace_that_filled_it() {
    let Neighbours { mut member, mut quiet, mut noisy, .. } = Neighbours::start("wide/0");
    member.run_for(CONTENTION_US);
    member.hold_wals();
    let refusal = (0..100).find_map(|number| {
        let shard = format!("wide/{}", 3 * (number % 4));
        let (key, range_end) = (vec![1; 1 << 20].into(), "\0".into());
        let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
        let stream = noisy[0].begin(&shard, Method::DeleteRange, &delete);
        noisy[0].exchange(&mut member);
        noisy[0].end(stream)
    });
    assert_eq!(refusal, Some(Err(api::status::TOO_MANY_REQUESTS)));
    // A replica looks at the WAL in each of its steps, so only the second put sees it as it is now.
    let streams = [(); 2].map(|()| {
        let stream = quiet.begin("quiet", Method::Put, &put("k", 1));
        quiet.exchange(&mut member);
        stream
    });
    member.release_wals();
    quiet.exchange(&mut member);
    assert!(streams.iter().all(|stream| quiet.end(*stream) == Some(Ok(()))));
}

#[test]
fn the_queue_serves_keyspaces_in_turn_and_each_in_order() {
    let [a, b, c] = [1, 2, 3].map(|index| KeyspaceId::of(Some(HostedId::new(index, 1))));
    let mut turns = Turns::default();
    (10..14).for_each(|item| turns.push(a, item));
    assert_eq!(turns.pop(), Some(10));
    for (keyspace, item) in [(b, 20), (b, 21), (c, 30), (KeyspaceId::of(None), 40)] {
        turns.push(keyspace, item);
    }
    turns.retain(KeyspaceId::of(None), |_| false);
    turns.retain(a, |item| *item != 12);
    assert_eq!(turns.pop_if(|_| false), None);
    assert_eq!(turns.pop_if(|keyspace| keyspace != b), Some(30));
    assert!(turns.len() == 4 && !turns.has_any(|keyspace| keyspace == c));
    assert_eq!(std::iter::from_fn(|| turns.pop()).collect::<Vec<_>>(), [20, 11, 21, 13]);
}
