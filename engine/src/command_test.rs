//! Tests of the log entry codec: round trips, golden bytes and malformed input.

use api::*;
use proptest::prelude::*;

use super::*;
use crate::limits::TXN_DEPTH_MAX;

fn proposal() -> ProposalId {
    ProposalId { member_id: 1, incarnation: 2, counter: 3 }
}

fn encoded(command: &Command<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    encode(command, proposal(), &mut out);
    out
}

fn samples() -> Vec<Command<'static>> {
    let put = PutRequest { key: b"k", value: b"v", lease: 7, prev_kv: true, ..Default::default() };
    let delete = DeleteRangeRequest { key: b"a", range_end: b"\0", prev_kv: false };
    let range = RangeRequest {
        key: b"a",
        range_end: b"z",
        limit: 3,
        revision: 4,
        sort_order: SortOrder::Descend,
        sort_target: SortTarget::Value,
        keys_only: true,
        max_create_revision: 9,
        ..Default::default()
    };
    let compare = |target, operand| Compare {
        result: CompareResult::NotEqual,
        target,
        key: b"c",
        range_end: b"d",
        operand,
    };
    let nested = TxnRequest { success: vec![RequestOp::Put(put)], ..Default::default() };
    let txn = TxnRequest {
        compare: vec![
            compare(CompareTarget::Value, Operand::Value(b"x")),
            compare(CompareTarget::Lease, Operand::Lease(5)),
            compare(CompareTarget::Unknown, Operand::Missing),
            compare(CompareTarget::Version, Operand::Version(-1)),
            compare(CompareTarget::Create, Operand::CreateRevision(2)),
            compare(CompareTarget::Mod, Operand::ModRevision(i64::MAX)),
        ],
        success: vec![RequestOp::Range(range), RequestOp::Txn(nested)],
        failure: vec![RequestOp::DeleteRange(delete)],
    };
    let fence = Fence { name: b"lock/", create_revision: 3, lease: 4 };
    let mut extended = ExtendedTxn::from(txn.clone());
    extended.push(true, ExtendedOp::add_within("n", -1, 0..=9));
    extended.push(false, ExtendedOp::append("q/", "v", 7));
    extended.push(false, ExtendedOp::put_with_ttl("t", "v", 5));
    (extended.fence, extended.first_lease) = (Some(fence), 6);
    vec![
        Command::Genesis {
            page_size_bytes: 4096,
            value_inline_bytes_max: 640,
            interval_pages_max: 10,
            interval_bytes_max: 1 << 33,
            range_tombstone_keys_min: 0,
            version_layout: VersionLayout::NEWEST,
        },
        Command::Put(put),
        Command::DeleteRange(delete),
        Command::Txn(txn),
        Command::Compact { revision: -1 },
        Command::CompactStep { mark_main: 5, mark_sub: 6 },
        Command::LeaseGrant { id: 8, ttl_s: 60 },
        Command::LeaseRevoke { id: 8, cause: RevokeCause::Expired },
        Command::Alarm { action: AlarmAction::Activate, member_id: 77, alarm: AlarmType::Corrupt },
        Command::MemberPublish {
            member_id: 9,
            name: "m1",
            client_urls: vec!["http://a:2379", "http://b:2379"],
            binary_urls: vec!["http://a:2378"],
        },
        Command::MemberPublish {
            member_id: 9,
            name: "m1",
            client_urls: vec!["http://a:2379"],
            binary_urls: vec![],
        },
        Command::MembersBootstrap {
            initial_members: vec![
                BootstrapMember { member_id: 9, name: "m1", peer_urls: vec!["http://a:2380"] },
                BootstrapMember { member_id: 10, name: "", peer_urls: vec![] },
            ],
        },
        Command::MemberAdd { member_id: 11, peer_urls: vec!["http://c:2380"], is_learner: true },
        Command::MemberJoin { member_id: 12, peer_urls: vec!["http://e:2380"] },
        Command::MemberRemove { member_id: 9 },
        Command::MemberPromote { member_id: 11 },
        Command::MemberUpdate { member_id: 11, peer_urls: vec!["http://d:2380"] },
        Command::MembersReset(BootstrapMember {
            member_id: 9,
            name: "m1",
            peer_urls: vec!["http://a:1"],
        }),
        Command::ImportBegin,
        Command::Import { batch: b"opaque" },
        Command::Standby { step: b"opaque" },
        Command::RepackStep { from: b"key" },
        Command::TrimWriters { size_bytes_max: 7 },
        Command::LoginKey(api::LoginKey([7; 16])),
        Command::ClusterUpgrade(api::ClusterVersion::V2),
        Command::LeaseTick { elapsed_ms: 1_001 },
        Command::LeaseRenew { ids: vec![8, -1] },
        Command::KeyspaceCreate {
            name: "events",
            options: api::keyspace::KeyspaceOptions {
                shards: 3,
                quota_bytes: -1,
                retention: api::keyspace::Retention::Seconds(60),
                is_restored: true,
            },
        },
        Command::KeyspaceDrop { name: "events" },
        Command::KeyspaceConfigure(Box::new(api::policy::Configuration {
            name: "events".to_owned(),
            record: api::policy::RecordChange::Create(Default::default(), None),
            policy: api::policy::PolicyChange {
                user: "ann".to_owned(),
                limits: [Some(1), None, Some(-1), None, None, Some(0), None],
                is_read_only: Some(true),
                only_warns: Some(false),
                requires_auth: None,
                is_open: None,
                txn_ops_max: None,
            },
        })),
        Command::KeyspaceConfigure(Box::new(api::policy::Configuration {
            name: "events".to_owned(),
            record: api::policy::RecordChange::Unlisted,
            policy: api::policy::PolicyChange { txn_ops_max: Some(500), ..Default::default() },
        })),
        Command::KeyspaceConfigure(Box::new(api::policy::Configuration {
            name: "events".to_owned(),
            record: api::policy::RecordChange::Unlisted,
            policy: api::policy::PolicyChange {
                is_open: Some(true),
                txn_ops_max: Some(500),
                ..Default::default()
            },
        })),
        Command::Protection(Box::new(api::protection::Protection::Begin {
            open: vec![("events".to_owned(), 7)],
        })),
        Command::Protection(Box::new(api::protection::Protection::Inherit {
            inheritance: api::protection::Inheritance {
                as_of: (2, 9),
                rule: api::protection::Rule::Open,
                root_revision: 4,
            },
            copied_since: 3,
        })),
        Command::Extended(Box::new(extended)),
        Command::Fence(FenceRequest::Raise { fence, point: 5 }),
        Command::Fence(FenceRequest::Remove { prefix: b"" }),
        Command::TrimLeases { ids: vec![8, -1] },
        Command::LeaseAges { ages_ms: vec![(8, None), (-1, Some(0)), (9, Some(1 << 40))] },
        Command::ResetFences,
        Command::SpaceAlarm { action: AlarmAction::Deactivate, member_id: 77 },
        Command::RequireRaise(api::revision::Raise::by(1 << 40).unwrap()),
        Command::RaiseRevision { revision: 1 << 41 },
        Command::RootReset(Box::new(api::policy::Root {
            password_hash: "$2b$".to_owned(),
            common_name: "app".to_owned(),
        })),
        Command::KeyspaceUpdate {
            name: "events",
            change: api::keyspace::SettingsChange {
                quota_bytes: Some(-1),
                retention: Some(api::keyspace::Retention::Revisions(7)),
            },
        },
        Command::KeyspaceUpdate { name: "events", change: Default::default() },
        Command::Checkpoint,
        Command::AsUser {
            caller: Caller { name: "ann", revision: 9 },
            command: Box::new(Command::Put(put)),
        },
    ]
    .into_iter()
    .chain(auth_changes().map(Command::Auth))
    .collect()
}

#[test]
fn an_oversized_auth_change_is_malformed() {
    let size_bytes = crate::limits::AUTH_CHANGE_SIZE_BYTES_MAX;
    let name = "n".repeat(size_bytes);
    let add = |name| Command::Auth(AuthChange::UserAdd { name, password_hash: "" });
    assert!(decode(&encoded(&add(&name))).is_ok());
    let role = AuthChange::UserGrantRole { name: &name, role: "r" };
    let refused = Malformed::Field("auth change size");
    assert_eq!(decode(&encoded(&Command::Auth(role))), Err(refused));
}

fn auth_changes() -> impl Iterator<Item = AuthChange<'static>> {
    let (name, password_hash, role, nonce) = ("ann", "$2b$", "r", "letters");
    let (key, range_end) = (&b"a"[..], &b"b"[..]);
    let accesses = [Access::Read, Access::Write, Access::ReadWrite];
    let grant = move |access| AuthChange::RoleGrantPermission { role, access, key, range_end };
    let others = [
        AuthChange::Enable,
        AuthChange::Disable,
        AuthChange::UserAdd { name, password_hash },
        AuthChange::UserDelete { name },
        AuthChange::UserChangePassword { name, password_hash },
        AuthChange::UserGrantRole { name, role },
        AuthChange::UserRevokeRole { name, role },
        AuthChange::RoleAdd { role },
        AuthChange::RoleDelete { role },
        AuthChange::RoleRevokePermission { role, key, range_end },
        AuthChange::Authenticate { name, password_hash, nonce },
        AuthChange::Logout { token: "letters.7" },
    ];
    others.into_iter().chain(accesses.map(grant))
}

#[test]
fn adding_a_caller_keeps_the_proposal_id() {
    let caller = Caller { name: "ann", revision: 3 };
    for command in samples() {
        if let Command::AsUser { .. } = command {
            continue;
        }
        let mut bytes = Vec::new();
        encode_with_caller(&caller, &encoded(&command), &mut bytes);
        assert_eq!(bytes, encoded(&Command::AsUser { caller, command: Box::new(command) }));
    }
}

#[test]
fn only_a_clients_write_takes_a_stamp() {
    let stamp = api::Stamp { writer: 1, epoch: 2, sequence: 4, floor: 3, is_repeat: true };
    let (caller, mut stamped_kinds) = (Caller { name: "ann", revision: 3 }, Vec::new());
    for command in samples() {
        let mut entry = encoded(&command)[..].into();
        add_stamp(&mut entry, &stamp);
        let Ok(decoded) = decode(&entry) else { continue };
        assert_eq!((decoded.1, crate::command::stamp(&entry)), (command.clone(), Some(stamp)));
        assert!((0..entry.len()).all(|size_bytes| decode(&entry[..size_bytes]).is_err()));
        if !matches!(command, Command::AsUser { .. }) {
            let mut bytes = Vec::new();
            encode_with_caller(&caller, &entry, &mut bytes);
            assert_eq!(
                decode(&bytes).unwrap().1,
                Command::AsUser { caller, command: Box::new(command) }
            );
            assert_eq!(crate::command::stamp(&bytes), Some(stamp));
            stamped_kinds.push(entry[1]);
        }
    }
    stamped_kinds.sort_unstable();
    stamped_kinds.dedup();
    assert_eq!(
        stamped_kinds,
        [KIND_PUT, KIND_DELETE_RANGE, KIND_TXN, KIND_LEASE_GRANT, KIND_LEASE_REVOKE, KIND_EXTENDED]
    );
}

#[test]
fn every_kind_has_a_sample_and_a_row_in_the_format_page() {
    let genesis = |version_layout, range_tombstone_keys_min| Command::Genesis {
        page_size_bytes: 4096,
        value_inline_bytes_max: 640,
        interval_pages_max: 10,
        interval_bytes_max: 10,
        range_tombstone_keys_min,
        version_layout,
    };
    let older_layouts = [
        genesis(VersionLayout::FullEvents, 0),
        genesis(VersionLayout::FullEvents, 1),
        genesis(VersionLayout::BareEvents, 1),
        genesis(VersionLayout::CompactsReplaced, 1),
    ];
    let sampled: Vec<u8> =
        samples().iter().chain(&older_layouts).map(|it| encoded(it)[1]).collect();
    let page = include_str!("../../docs/format/command.md");
    for line in include_str!("command/kind.rs").lines().filter(|it| it.contains("const KIND_")) {
        let (_, number) = line.trim_end_matches(';').rsplit_once(' ').unwrap();
        assert!(sampled.contains(&number.parse().unwrap()), "add to samples(): {line}");
        let row = format!("\n| {number} | ");
        assert!(page.contains(&row), "add to docs/format/command.md: {line}");
    }
}

#[test]
fn every_command_round_trips() {
    for command in samples() {
        let bytes = encoded(&command);
        assert_eq!(decode(&bytes), Ok((proposal(), command)));
        assert_eq!(proposal_id(&bytes), Ok(proposal()));
    }
}

#[test]
fn the_entry_of_a_transaction_is_allocated_at_its_exact_size() {
    let put = PutRequest { key: b"k", value: &[7; 8192], ..Default::default() };
    let large = TxnRequest {
        success: vec![RequestOp::Put(put)],
        failure: vec![RequestOp::Range(RangeRequest { key: b"k", ..Default::default() })],
        ..Default::default()
    };
    let small = samples().into_iter().filter(|command| matches!(command, Command::Txn(_)));
    for command in small.chain([Command::Txn(large)]) {
        let entry = encoded(&command);
        assert_eq!(entry.capacity(), entry.len());
    }
}

#[test]
fn golden_bytes_of_a_put_and_a_txn() {
    let put = PutRequest { key: b"k", value: b"vw", lease: 7, prev_kv: true, ..Default::default() };
    let mut header = vec![1, KIND_PUT, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0];
    header.extend_from_slice(&[3, 0, 0, 0, 0, 0, 0, 0]);
    let body = [1, 7, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, b'k', 2, 0, 0, 0, b'v', b'w'];
    let mut hot = Vec::new();
    encode_put(&put, proposal(), &mut hot);
    assert_eq!(hot, [&header[..], &body].concat());
    assert_eq!(hot.len(), put_size_bytes(&put));
    assert_eq!(hot, encoded(&Command::Put(put)));

    let compare = Compare {
        result: CompareResult::Greater,
        target: CompareTarget::Mod,
        key: b"c",
        range_end: b"",
        operand: Operand::ModRevision(258),
    };
    let delete = DeleteRangeRequest { key: b"d", range_end: b"e", prev_kv: true };
    let txn = TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp::DeleteRange(delete)],
        failure: vec![],
    };
    header[1] = KIND_TXN;
    let mut want = header;
    want.extend_from_slice(&[1, 0, 0, 0, 1, 2, 1, 0, 0, 0, b'c', 0, 0, 0, 0]);
    want.extend_from_slice(&[3, 2, 1, 0, 0, 0, 0, 0, 0]);
    want.extend_from_slice(&[1, 0, 0, 0, 3, 1, 1, 0, 0, 0, b'd', 1, 0, 0, 0, b'e', 0, 0, 0, 0]);
    assert_eq!(encoded(&Command::Txn(txn)), want);
}

#[test]
fn a_member_publish_has_one_encoding() {
    let publish = |binary_urls| Command::MemberPublish {
        member_id: 1,
        name: "m",
        client_urls: vec!["c"],
        binary_urls,
    };
    let without = encoded(&publish(vec![]));
    let with = encoded(&publish(vec!["b"]));
    assert_eq!((without[1], with[1]), (10, 17));
    assert_eq!(
        with[COMMAND_HEADER_SIZE_BYTES..without.len()],
        without[COMMAND_HEADER_SIZE_BYTES..]
    );
    assert_eq!(with[without.len()..], [1, 0, 0, 0, 1, 0, 0, 0, b'b']);
    let mut none = with[..without.len()].to_vec();
    none.extend_from_slice(&[0; 4]);
    assert_eq!(decode(&none), Err(Malformed::Field("binary_urls")));
}

#[test]
fn every_prefix_and_every_suffix_is_refused() {
    for command in samples() {
        let mut bytes = encoded(&command);
        for size in 0..bytes.len() {
            assert!(decode(&bytes[..size]).is_err(), "{command:?} cut at {size}");
        }
        bytes.push(0);
        assert_eq!(decode(&bytes), Err(Malformed::TrailingBytes));
    }
}

#[test]
fn unknown_versions_kinds_and_depths_are_refused() {
    let mut bytes = encoded(&Command::Checkpoint);
    bytes[1] = 200;
    assert_eq!(decode(&bytes), Err(Malformed::Kind(200)));
    bytes[0] = 3;
    assert_eq!(decode(&bytes), Err(Malformed::Version(3)));

    let nest = |depth: usize| {
        let mut txn = TxnRequest::default();
        for _ in 1..depth {
            txn = TxnRequest { success: vec![RequestOp::Txn(txn)], ..Default::default() };
        }
        encoded(&Command::Txn(txn))
    };
    assert!(decode(&nest(TXN_DEPTH_MAX)).is_ok());
    assert_eq!(decode(&nest(TXN_DEPTH_MAX + 1)), Err(Malformed::TooDeep));
    let put = PutRequest::default();
    assert_eq!(decode(&encoded(&Command::Put(put))), Err(Malformed::Field("key")));
}

proptest! {
    #[test]
    fn arbitrary_bytes_never_panic(kind in 0u8..20, rest in prop::collection::vec(any::<u8>(), 0..200)) {
        let mut bytes = vec![COMMAND_VERSION, kind];
        bytes.extend_from_slice(&rest);
        if let Ok((proposal, command)) = decode(&bytes) {
            let mut again = Vec::new();
            encode(&command, proposal, &mut again);
            prop_assert_eq!(again, bytes);
        }
    }

    #[test]
    fn a_flipped_byte_never_panics(slot in 0usize..samples().len(), at in any::<prop::sample::Index>(), byte in any::<u8>()) {
        let mut bytes = encoded(&samples()[slot]);
        let at = at.index(bytes.len());
        bytes[at] = byte;
        if let Ok((proposal, command)) = decode(&bytes) {
            let mut again = Vec::new();
            encode(&command, proposal, &mut again);
            prop_assert_eq!(again, bytes);
        }
    }
}

#[test]
fn swap_key_returns_the_key_of_a_single_guard() {
    for guards in 0..3 {
        let compare = vec![Compare { key: b"key", ..Compare::default() }; guards];
        let entry = encoded(&Command::Txn(TxnRequest { compare, ..TxnRequest::default() }));
        assert_eq!(swap_key(&entry), (guards == 1).then_some(&b"key"[..]));
    }
}

#[test]
fn put_key_returns_the_key_of_puts_only() {
    for command in samples() {
        let entry = encoded(&command);
        let key = match &command {
            Command::Put(put) => Some(put.key),
            _ => None,
        };
        assert_eq!(put_key(&entry), key);
    }
    let put = PutRequest { key: b"key", value: b"v", ..Default::default() };
    let entry = encoded(&Command::Put(put));
    let key_end = entry.len() - 4 - put.value.len();
    for size in 0..entry.len() {
        assert_eq!(put_key(&entry[..size]), (key_end <= size).then_some(&b"key"[..]));
    }
}
