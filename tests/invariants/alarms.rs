//! Tests that a NOSPACE alarm which a member has raised ends by itself, and that no other does.

use shard::metrics::Scalar;

use super::full_store::Site;
use super::group::id_of;

const SECOND_US: u64 = 1_000_000;
/// Longer than any delay before an alarm ends.
const LONG_US: u64 = 70 * SECOND_US;

impl Site {
    fn has_alarm(&mut self) -> bool {
        self.group.http_post(0, "/v3/maintenance/alarm", "{}").contains("NOSPACE")
    }

    fn raise_as_client(&mut self, member_id: u64) {
        let raise = format!(r#"{{"action":1,"alarm":1,"memberID":{member_id}}}"#);
        let leader = self.group.leader().unwrap();
        self.group.http_post(leader, "/v3/maintenance/alarm", &raise);
        self.group.advance(SECOND_US / 5);
    }

    fn set_disk_full(&mut self, slot: usize, is_full: bool, for_us: u64) {
        self.group.member(slot).set_disk_full(is_full);
        self.group.advance(for_us);
    }

    fn restart(&mut self) {
        self.group.slots().into_iter().for_each(|slot| self.group.lose_power(slot));
        self.group.start_all();
        self.client = self.group.connect(0);
    }

    fn ended(&mut self) -> Vec<u64> {
        let slots = self.group.slots().into_iter();
        slots.map(|slot| self.group.member(slot).metric(Scalar::AlarmsEnded)).collect()
    }
}

#[test]
fn a_deletion_and_a_compaction_end_the_alarm_of_any_member() {
    // With long keys, the events of the deletion are most of the store.
    for (small, (key_bytes, value_bytes)) in
        [(0, 4_000), (200, 8), (0, 50_000)].into_iter().enumerate()
    {
        let mut site = Site::new(3, Some(small));
        site.fill(key_bytes, value_bytes);
        if small == 2 {
            site.restart();
        }
        site.group.advance(5 * SECOND_US);
        assert!(site.has_alarm(), "the store is still full");
        site.delete_and_compact(b"l");
        site.group.advance(3 * SECOND_US);
        assert!(!site.has_alarm() && site.put("x", 100_000), "member {small}");
        assert_eq!(site.ended(), [0, 1, 2].map(|slot| u64::from(slot == small)));
        assert_eq!([0, 1, 2].map(|slot| site.count_logged(slot, "alarm ended")), [1; 3]);
        site.disarm();
        assert!(site.put("y", 0), "there was nothing to disarm");
    }
}

#[test]
fn an_alarm_lasts_until_the_whole_headroom_is_free() {
    let mut site = Site::new(1, Some(0));
    // The headroom of so small a quota is half of it.
    assert_eq!(site.fill(0, 50_000), 19);
    site.delete_and_compact(b"k0006");
    site.group.advance(LONG_US);
    assert!(site.has_alarm());
    site.delete_and_compact(b"k0011");
    site.group.advance(2 * SECOND_US);
    assert!(!site.has_alarm());
}

#[test]
fn an_alarm_that_a_client_has_raised_lasts_until_it_is_disarmed() {
    // It is for no member, or is raised before or after the member's own.
    for (member_id, is_first) in [(0, true), (99, true), (id_of(0), true), (id_of(0), false)] {
        let mut site = Site::new(1, None);
        if is_first {
            site.raise_as_client(member_id);
        }
        site.set_disk_full(0, true, SECOND_US);
        if !is_first {
            site.raise_as_client(member_id);
        }
        site.set_disk_full(0, false, 5 * SECOND_US);
        site.restart();
        site.group.advance(5 * SECOND_US);
        assert!(!site.put("k", 0), "member {member_id}");
        let disarm = format!(r#"{{"action":2,"alarm":1,"memberID":{member_id}}}"#);
        site.group.http_post(0, "/v3/maintenance/alarm", &disarm);
        assert!(site.put("k", 0));
    }
}

#[test]
fn a_client_that_raises_an_alarm_overtakes_its_end() {
    let mut site = Site::new(3, None);
    let leader = site.group.leader().unwrap();
    let full = (1..3).find(|slot| *slot != leader).unwrap();
    site.set_disk_full(full, true, SECOND_US);
    site.set_disk_full(full, false, SECOND_US * 9 / 10);
    site.group.hold(full, leader, true);
    site.group.advance(SECOND_US / 5);
    site.raise_as_client(id_of(full));
    site.group.hold(full, leader, false);
    site.group.advance(5 * SECOND_US);
    assert!(site.has_alarm());
    assert_eq!(site.ended(), [0; 3]);
}

#[test]
fn the_alarm_of_a_dead_member_ends_when_that_is_removed() {
    let mut site = Site::new(3, None);
    site.set_disk_full(2, true, SECOND_US);
    site.group.kill(2);
    site.group.advance(LONG_US);
    assert!(site.has_alarm(), "the others have space, but that member may have none");
    let remove = format!(r#"{{"ID":{}}}"#, id_of(2));
    site.group.http_post(0, "/v3/cluster/member/remove", &remove);
    site.group.advance(SECOND_US);
    assert!(site.put("k", 0));
    let leader = site.group.leader();
    assert_eq!(site.ended(), [0, 1].map(|slot| u64::from(Some(slot) == leader)));
}

#[test]
fn each_member_ends_only_its_own_alarm_even_if_it_is_cut_off_at_first() {
    let mut site = Site::new(3, None);
    (1..3).for_each(|slot| site.set_disk_full(slot, true, SECOND_US));
    site.set_disk_full(1, false, 5 * SECOND_US);
    assert!(site.has_alarm());
    site.group.isolate(2, true);
    site.set_disk_full(2, false, 20 * SECOND_US);
    assert!(site.has_alarm());
    site.group.isolate(2, false);
    site.group.advance(10 * SECOND_US);
    assert!(site.put("k", 0));
    assert_eq!(site.ended(), [0, 1, 1]);
}

#[test]
fn an_alarm_does_not_flap() {
    // Another program fills and frees the disk: twice a second, and then every 10 s.
    for (half_us, rounds, raised) in [(SECOND_US / 4, 20, 1), (5 * SECOND_US, 12, 4)] {
        let mut site = Site::new(1, None);
        for is_full in [true, false].repeat(rounds) {
            site.set_disk_full(0, is_full, half_us);
        }
        assert_eq!(site.count_logged(0, "alarm raised"), raised);
        site.group.advance(2 * LONG_US);
        assert!(!site.has_alarm());
        site.set_disk_full(0, true, SECOND_US);
        site.set_disk_full(0, false, 2 * SECOND_US);
        assert!(!site.has_alarm(), "the delay is short again");
    }
}

#[test]
fn the_alarm_for_a_write_that_can_never_fit_lasts_a_minute() {
    let mut site = Site::new(1, Some(0));
    site.group.advance(SECOND_US);
    assert!(!site.put("k", 1_200_000));
    site.group.advance(60 * SECOND_US);
    assert!(site.has_alarm());
    site.group.advance(5 * SECOND_US);
    assert!(site.put("k", 0));
}
