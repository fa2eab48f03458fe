//! Tests which of two processes with one member ID is admitted, and when a possible copy serves.

use api::wire::ClusterRequest;
use net::peer::{Hello, Refusal};
use shard::StartError;
use shard::input::DialFailure;
use sim::member::{SimMember, Storage};

use super::group::{Group, id_of, url_of};
use super::scripted::{Scripted, hello_of, refuse_dials, respond_to_check, start};

const SECOND_US: u64 = 1_000_000;
const REFUSED: &str = "refused a copy of a member";
const ADMITTED: &str = "admitted a member that does not respond at its stored peer URL";

fn original() -> Hello {
    Hello { incarnation: 5, process_id: 1, ..hello_of(2) }
}

/// Copies with earlier, equal and later incarnations, which advertise the original's URL or their own.
fn copies() -> impl Iterator<Item = Hello> {
    let copy = |incarnation, host| Hello {
        incarnation,
        process_id: 2,
        peer_urls: vec![url_of(host)],
        ..original()
    };
    (4..=6).flat_map(move |incarnation| [1, 9].map(|host| copy(incarnation, host)))
}

fn has_warned(member: &SimMember, text: &str) -> bool {
    member.warnings.iter().any(|line| line.contains(text))
}

/// Dials the member while nothing listens at any stored URL.
fn dial_unverified(member: &mut SimMember, hello: &Hello) -> Scripted {
    let mut scripted = Scripted::send_hello(member, hello);
    refuse_dials(member);
    scripted.exchange(member);
    scripted
}

#[test]
fn a_copy_is_refused_and_leaves_no_trace_while_its_original_responds() {
    for (hello, is_connected) in copies().flat_map(|it| [(it.clone(), true), (it, false)]) {
        let mut member = start(Storage::default(), SECOND_US);
        let connected = is_connected.then(|| Scripted::dial(&mut member, &original()));
        let mut copy = Scripted::send_hello(&mut member, &hello);
        respond_to_check(&mut member, &original());
        copy.exchange(&mut member);
        assert_eq!(copy.refusal, Some(Refusal::Copy), "{hello:?}");
        assert!(has_warned(&member, REFUSED));
        assert!(connected.is_none_or(|it| member.is_connected(it.connection)));
        let again = Scripted::dial(&mut member, &original());
        assert_eq!(again.hello.unwrap().witnessed.incarnation, original().incarnation);
        // The finding outlasts a restart of the original.
        member.disconnect(again.connection);
        assert_eq!(dial_unverified(&mut member, &hello).refusal, Some(Refusal::Copy));
    }
}

#[test]
fn an_original_that_returns_replaces_its_copy() {
    for hello in copies() {
        let mut member = start(Storage::default(), SECOND_US);
        let copy = dial_unverified(&mut member, &hello);
        assert!(copy.hello.is_some(), "{hello:?}");
        assert_eq!(has_warned(&member, ADMITTED), hello.peer_urls != original().peer_urls);
        assert!(Scripted::dial(&mut member, &original()).hello.is_some(), "{hello:?}");
        assert!(!member.is_connected(copy.connection));
    }
}

#[test]
fn an_original_that_cannot_dial_replaces_its_copy_too() {
    let hello = copies().next().unwrap();
    let mut member = start(Storage::default(), SECOND_US);
    let mut copy = dial_unverified(&mut member, &hello);
    while !has_warned(&member, ADMITTED) {
        assert!(member.now_us() < 15 * SECOND_US, "the copy has gone unnoticed");
        refuse_dials(&mut member);
        copy.received(&mut member);
        member.advance(SECOND_US / 10);
    }
    assert!(member.is_connected(copy.connection));
    respond_to_check(&mut member, &original());
    assert!(!member.is_connected(copy.connection));
    assert_eq!(dial_unverified(&mut member, &hello).refusal, Some(Refusal::Copy));
}

#[test]
fn a_failed_check_does_not_let_a_copy_replace_a_process_that_is_sending() {
    for hello in copies() {
        let mut member = start(Storage::default(), SECOND_US);
        let connected = Scripted::dial(&mut member, &original());
        assert_eq!(dial_unverified(&mut member, &hello).refusal, Some(Refusal::Busy));
        assert!(member.is_connected(connected.connection));
    }
}

#[test]
fn a_pause_of_the_checking_member_does_not_admit_a_copy() {
    let mut member = start(Storage::default(), SECOND_US);
    let mut copy = Scripted::send_hello(&mut member, &copies().next().unwrap());
    let check = member.dials.pop().unwrap();
    member.advance(3 * SECOND_US / 2);
    member.dials.push(check);
    respond_to_check(&mut member, &original());
    copy.exchange(&mut member);
    assert_eq!(copy.refusal, Some(Refusal::Copy));
}

#[test]
fn a_member_that_has_moved_is_admitted_whatever_is_at_its_former_url() {
    let moved = Hello { peer_urls: vec![url_of(9)], process_id: 2, ..original() };
    let cases: [fn(&mut SimMember); 4] = [
        |member| (0..11).for_each(|_| member.advance(SECOND_US / 10)),
        |member| respond_to_check(member, &Hello { from_member: 3, ..original() }),
        |member| respond_to_check(member, &Hello { epoch: 1, ..original() }),
        |member| {
            let (dial, _) = member.dials.pop().unwrap();
            member.dial_failed(dial, DialFailure::Unreachable);
        },
    ];
    for case in cases {
        let mut member = start(Storage::default(), SECOND_US);
        let mut peer = Scripted::send_hello(&mut member, &moved);
        assert!(peer.hello.is_none());
        case(&mut member);
        peer.exchange(&mut member);
        assert!(peer.hello.is_some() && has_warned(&member, ADMITTED), "{:?}", peer.refusal);
    }
}

#[test]
fn a_late_response_of_its_predecessor_does_not_make_a_process_a_copy() {
    let mut member = start(Storage::default(), SECOND_US);
    let restarted = Hello { incarnation: 6, process_id: 2, ..original() };
    Scripted::send_hello(&mut member, &original());
    let mut peer = Scripted::send_hello(&mut member, &restarted);
    respond_to_check(&mut member, &original());
    respond_to_check(&mut member, &restarted);
    peer.exchange(&mut member);
    assert!(peer.hello.is_some() && !has_warned(&member, REFUSED), "{:?}", peer.refusal);
}

/// The WAL could not take the entry that follows the checkpoint.
#[test]
fn a_copy_whose_wal_is_older_than_its_page_file_does_not_start() {
    let mut group = Group::serving_with(3, |config| config.storage.interval_bytes_max = 1_000);
    let slot = group.follower();
    let wal = group.member(slot).storage().wal.clone();
    (0..40).for_each(|_| _ = super::disaster::put(&mut group, slot, &[b'k'; 200]));
    group.advance(SECOND_US);
    let torn = Storage { wal, ..group.member(slot).storage().clone() };
    let error = SimMember::start(group.configs[slot].clone(), torn, group.now_us).err().unwrap();
    assert!(matches!(error, StartError::WalBehind { .. }), "{error}");
    assert!(error.with_remedy().contains("copy them again"));
}

fn update(group: &mut Group, at: usize, slot: usize, url: &str) {
    let mut client = group.connect(at);
    let update = ClusterRequest::MemberUpdate { id: id_of(slot), peer_urls: vec![url] };
    group.call(at, &mut client, &update).expect("the update succeeds");
}

fn restart(group: &mut Group, slot: usize) {
    group.kill(slot);
    group.configs[slot].seed += 1_000;
    group.start(slot);
    group.advance(20 * SECOND_US);
}

/// Nothing responds at the stored URL. A leader that cannot be dialed still has to do all its work.
#[test]
fn a_possible_copy_votes_and_leads_but_serves_only_after_member_update() {
    let mut group = Group::serving(2);
    update(&mut group, 0, 1, &url_of(9));
    assert!(group.member(1).is_serving);
    group.advance(SECOND_US);
    restart(&mut group, 1);
    assert!(!group.member(1).is_serving && has_warned(group.member(1), "may be a copy"));
    let mut client = group.connect(0);
    if group.leader() == Some(0) {
        let transfer = ClusterRequest::MoveLeader { target_id: id_of(1) };
        group.call(0, &mut client, &transfer).expect("it is a voter");
    }
    super::disaster::put(&mut group, 0, b"meanwhile");
    assert_eq!((group.leader(), group.member(1).is_serving), (Some(1), false));
    update(&mut group, 0, 1, &url_of(1));
    group.run_until("it serves", |group| group.member(1).is_serving);
}

#[test]
fn a_member_with_an_outdated_flag_serves_and_so_does_an_only_voter() {
    let mut group = Group::serving(3);
    group.configs[1].peer_urls = vec![url_of(9)];
    restart(&mut group, 1);
    assert!(group.member(1).is_serving && !has_warned(group.member(1), "may be a copy"));

    let mut group = Group::serving(1);
    update(&mut group, 0, 0, &url_of(9));
    restart(&mut group, 0);
    assert!(group.member(0).is_serving && !has_warned(group.member(0), "may be a copy"));
}
