//! Prepares a member for the floods of one condition, and judges its memory after each.

use std::collections::BTreeMap;
use std::time::Duration;

use kit::wait::Wait;
use serde_json::json;

use super::clients::Clients;
use super::plan::{Condition, Flood};
use crate::host::{Host, PASSWORD, heap_bytes_max};
use crate::{MIB, TIMEOUT};

/// The leases of each keyspace.
pub const LEASES: [i64; 2] = [1, 2];
const KEYSPACES: [&str; 8] = ["default", "a", "b", "c", "d", "e", "f", "g"];
/// Has authentication on under every condition, so that logins reach the password check.
const PROTECTED: &str = "b";

/// The least growth of the heap that is compared with the member's count.
const MEASURABLE_BYTES: i64 = 24 << 20;
/// The growth after which the allocator's spare memory could hide that of the next flood.
const USED_BYTES: usize = 12 * MIB;
/// The time for the gauges to catch up. They are sampled every 250 ms.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The kind `freed` is the measured rest of the heap, so memory without a charge would hide there.
const FREED_BYTES_MAX: i64 = 48 << 20;

pub struct Site {
    host: Host,
    condition: Condition,
    bcrypt_cost: u32,
    idle_heap_bytes: usize,
    idle_counted: BTreeMap<String, i64>,
    is_used: bool,
}

impl Site {
    pub fn start(flood: &Flood) -> Site {
        let (condition, bcrypt_cost) = (flood.condition, flood.bcrypt_cost());
        let has_peer = matches!(condition, Condition::NoQuorum | Condition::Reconnecting);
        let host =
            Host::start(1 + usize::from(has_peer), &[&format!("--bcrypt-cost={bcrypt_cost}")]);
        std::thread::scope(|scope| {
            for keyspace in &KEYSPACES[1..] {
                scope.spawn(|| host.create(keyspace, &[]));
            }
        });
        // The default keyspace comes last, because its authentication closes the others.
        for keyspace in KEYSPACES.into_iter().rev() {
            let tenant = host.tenant(keyspace);
            // These keys also hold the lock and the election `k`.
            let size_bytes = if condition == Condition::NotReading { 100_000 } else { 100 };
            for key in ["k/a", "k/b", "k/c"] {
                tenant.put(key, size_bytes).unwrap();
            }
            for id in LEASES {
                tenant.call("lease/grant", json!({"ID": id, "TTL": 36_000})).unwrap();
            }
            tenant.call("auth/role/add", json!({"name": "app"})).unwrap();
            tenant.add_user("app", "app");
            if is_protected(keyspace, condition) {
                tenant.protect();
            }
        }
        let (idle_counted, idle_heap_bytes) = (host.counted_at_start(), host.heap_bytes());
        if has_peer {
            host.cluster.members()[1].pause();
        }
        Site { host, condition, bcrypt_cost, idle_heap_bytes, idle_counted, is_used: false }
    }

    pub fn suits(&self, flood: &Flood) -> bool {
        !self.is_used
            && self.condition == flood.condition
            && self.bcrypt_cost == flood.bcrypt_cost()
    }

    /// Sends a flood, and prints a line if the heap grew. Returns that line if it shows a violation.
    pub fn flood(&mut self, flood: &Flood) -> Result<(), String> {
        let clients = Clients::flood(&self.host, &KEYSPACES, flood);
        assert!(0 < clients.sent_bytes, "{flood} sent nothing");
        let mut peak_bytes = clients.heap_bytes_max;
        self.is_used = self.idle_heap_bytes + USED_BYTES <= peak_bytes;
        if !self.is_used {
            return Ok(());
        }
        let growth = Wait::up_to(SAMPLE_TIMEOUT).poll(|| self.compare_growth(&mut peak_bytes));
        let verdict = match (peak_bytes <= heap_bytes_max(), growth.is_ok()) {
            (true, true) => Ok("ok"),
            (true, false) => Err("MISCOUNTED"),
            (false, true) => Err("OVER BUDGET"),
            (false, false) => Err("OVER BUDGET, MISCOUNTED"),
        };
        let (Ok(word) | Err(word), Ok(growth) | Err(growth)) = (verdict, growth);
        let (sent, peak) = (clients.sent_bytes / MIB, peak_bytes / MIB);
        let sockets = self.host.socket_bytes() / MIB;
        let line =
            format!("{flood}: {word}: sent {sent} MiB, peak {peak}, sockets {sockets}, {growth}");
        println!("{line}");
        verdict.map(drop).or(Err(line))
    }

    /// Describes the growth in MiB, as an error if the count is more than a fifth off.
    fn compare_growth(&self, peak_bytes: &mut usize) -> Result<String, String> {
        let (mut counted, mut is_charged, mut kinds) = (0, true, Vec::new());
        for (kind, size_bytes) in self.host.counted() {
            let grown = size_bytes - self.idle_counted.get(&kind).unwrap_or(&0);
            counted += grown;
            is_charged &= kind != "freed" || grown <= FREED_BYTES_MAX;
            if 1 << 20 <= grown.abs() {
                kinds.push(format!("{kind} {:+}", grown >> 20));
            }
        }
        let heap_bytes = self.host.heap_bytes();
        *peak_bytes = heap_bytes.max(*peak_bytes);
        let heap = heap_bytes as i64 - self.idle_heap_bytes as i64;
        let text =
            format!("heap {:+}, counted {:+} ({})", heap >> 20, counted >> 20, kinds.join(", "));
        if heap < MEASURABLE_BYTES || (is_charged && (counted - heap).abs() <= heap / 5) {
            Ok(text)
        } else {
            Err(text)
        }
    }

    /// Restores the quorum, and waits until every keyspace takes a write.
    pub fn check_serves(self) -> Result<(), String> {
        if let Some(peer) = self.host.cluster.members().get(1) {
            peer.resume();
        }
        KEYSPACES.into_iter().try_for_each(|keyspace| {
            let write = || {
                let mut tenant = self.host.tenant(keyspace);
                if is_protected(keyspace, self.condition) {
                    tenant = tenant.log_in("root", PASSWORD)?;
                }
                tenant.put("alive", 100).map(drop)
            };
            Wait::up_to(TIMEOUT)
                .poll(write)
                .map_err(|error| format!("keyspace {keyspace}: {error}"))
        })
    }
}

fn is_protected(keyspace: &str, condition: Condition) -> bool {
    condition == Condition::NoCredentials || keyspace == PROTECTED
}
