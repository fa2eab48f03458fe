//! Tests that each member's storage quota is enforced, whichever member receives the write.

use api::wire::Request;
use api::{DeleteRangeRequest, PutRequest};
use shard::input::ListenerKind;

use super::group::{Group, id_of};

#[test]
fn a_members_quota_holds_for_writes_through_the_others() {
    for (small, through) in [(0, 1), (1, 2), (2, 0)] {
        let mut group = Group::new(3);
        group.configs[small].storage.quota_backend_bytes = 1 << 20;
        (0..3).for_each(|slot| group.start(slot));
        group.run_until("all serve", |group| (0..3).all(|slot| group.member(slot).is_serving));
        let mut client = group.connect(through);
        let value = vec![7; 50_000];
        let refusal = (0..30_u8).find_map(|key| {
            let put = PutRequest { key: &[b'k', key], value: &value, ..PutRequest::default() };
            group.advance(10_000);
            group.call(through, &mut client, &Request::Put(put)).err()
        });
        let refusal = refusal.expect("1.5 MB were written beside a quota of 1 MiB");
        assert_eq!(refusal.message, "etcdserver: mvcc: database space exceeded");
        let alarms = group.http_post(through, "/v3/maintenance/alarm", "{}");
        assert!(alarms.contains(&format!(r#""memberID":"{}""#, id_of(small))), "{alarms}");

        // A deletion does not raise a disarmed alarm again, although the store is still too large.
        let disarm = format!(r#"{{"action":2,"alarm":1,"memberID":{}}}"#, id_of(small));
        group.http_post(through, "/v3/maintenance/alarm", &disarm);
        let delete = DeleteRangeRequest { key: b"k\0", ..DeleteRangeRequest::default() };
        group.call(through, &mut client, &Request::DeleteRange(delete)).expect("it is deleted");
        group.advance(100_000);
        let health = group.http_get(small, ListenerKind::Client, "/health");
        assert!(health.contains(r#""health":"true""#), "{health}");
    }
}
