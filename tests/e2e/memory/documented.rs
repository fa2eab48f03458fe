//! Checks that the tables in docs/reference/limits.md and docs/design/bounds.md match the constants
//! in the code.
//!
//! The constants are parsed from the source files, because many of them are private.

use std::path::Path;

use Unit::{Bytes, Count, Microseconds, Milliseconds};

#[derive(Clone, Copy)]
enum Unit {
    Count,
    Bytes,
    Milliseconds,
    Microseconds,
}

/// A constant, and the first cell of the row that states it.
type Bound = (&'static str, Unit, &'static str);

#[rustfmt::skip]
const BOUNDS: &[(&str, &[Bound])] = &[
    ("api/src/keyspace.rs", &[
        ("NAME_SIZE_BYTES_MAX", Count, "Keyspace name"),
        ("SHARDS_MAX", Count, "Shards of a keyspace"),
        ("GROUPS_MAX", Count, "Shards of all keyspaces"),
    ]),
    ("shard/src/hosted/held.rs", &[
        ("CALLS_MAX", Count, "Calls per core that wait for a shard to open"),
    ]),
    ("api/src/memory/response.rs", &[
        ("UNCHARGED_RESPONSE_BYTES_MAX", Bytes, "Tiny response"),
        ("LARGE_RESPONSE_BYTES_MIN", Bytes, "Small response"),
    ]),
    ("engine/src/limits.rs", &[
        ("TXN_DEPTH_MAX", Count, "Nesting of transactions"),
        ("AUTH_CHANGE_SIZE_BYTES_MAX", Bytes, "Change of a user or role"),
        ("LEASE_TTL_S_MAX", Count, "Longest TTL"),
    ]),
    ("engine/src/page/limits.rs", &[
        ("KEY_SIZE_BYTES_MAX", Bytes, "Key"),
        ("VALUE_SIZE_BYTES_MAX", Bytes, "Value"),
    ]),
    ("engine/src/watch/slice.rs", &[
        ("REVISIONS_MAX", Count, "Revisions per response from history"),
    ]),
    ("engine/src/watch/registry.rs", &[
        ("WATCHERS_MAX", Count, "Watches per keyspace of a member"),
    ]),
    ("net/src/etcd/check/mod.rs", &[
        ("REQUEST_SIZE_BYTES_MAX", Bytes, "Size of a write"),
        ("TXN_OPS_MAX", Count, "Guards or operations in one list of a transaction"),
    ]),
    ("net/src/etcd/decode/txn.rs", &[("TXN_ELEMENTS_MAX", Count, "Elements of a transaction")]),
    ("net/src/etcd/json/reader.rs", &[("DEPTH_MAX", Count, "Nesting of JSON")]),
    ("net/src/http1.rs", &[
        ("HEAD_SIZE_BYTES_MAX", Bytes, "HTTP/1 request head"),
        ("HEAD_FIELDS_MAX", Count, "HTTP/1 header fields"),
        ("REQUEST_MS_MAX", Milliseconds, "Time to send a request"),
    ]),
    ("net/src/http2/limits.rs", &[
        ("INFLATED_RATIO_FREE", Count, "Free gzip expansion"),
        ("INFLATED_SIZE_BYTES_FREE", Bytes, "Gzip excess per flood point"),
        ("BUDGET_MAX", Count, "Flood points"),
        ("BUDGET_OVERDRAWN_MAX", Count, "Flood points overdrawn"),
        ("BUDGET_PER_SECOND", Count, "Flood points regained"),
        ("BUDGET_PER_MESSAGE", Count, "Flood points regained"),
        ("STREAMS_SIZE_BYTES_FREE", Bytes, "Memory of open streams"),
        ("HEADER_LIST_SIZE_BYTES_MAX", Bytes, "HTTP/2 header list"),
        ("HEADER_BLOCK_SIZE_BYTES_MAX", Bytes, "HTTP/2 header block"),
        ("HEADER_BLOCK_MS_MAX", Milliseconds, "Time for a header block"),
        ("FRAME_SIZE_BYTES_MAX", Bytes, "HTTP/2 frame"),
        ("SETTINGS_ENTRIES_MAX", Count, "Entries of a SETTINGS frame"),
        ("PREFACE_MS_MAX", Milliseconds, "Time to begin a protocol"),
        ("STALLED_WRITE_MS_MAX", Milliseconds, "Time without reading a gRPC connection that has output"),
        ("STALLED_PROGRESS_MS_MAX", Milliseconds, "Time without progress on held-back input"),
        ("STALLED_PROGRESS_MS_MAX", Milliseconds, "Time without progress on an incomplete gRPC request"),
    ]),
    ("api/src/wire/limits.rs", &[
        ("FRAME_SLACK_BYTES", Bytes, "Binary frame"),
        ("REQUESTS_IN_FLIGHT_MAX", Count, "Binary requests in progress per connection"),
        ("OUTPUT_PENDING_BYTES_MAX", Bytes, "Unread binary responses per connection"),
        ("INPUT_PENDING_BYTES_MAX", Bytes, "Binary input that waits"),
        ("WATCHES_MAX", Count, "Binary watches per connection"),
        ("WATCH_CREDIT_BYTES_MAX", Bytes, "Credit of a binary watch"),
        ("RESPONSE_SIZE_BYTES_MAX", Bytes, "Response that `corestone-client` accepts"),
        ("MEMBER_URLS_MAX", Count, "URLs of a member in a binary message"),
    ]),
    ("raft/src/quorum.rs", &[("MEMBERS_COUNT_MAX", Count, "Members")]),
    ("member/src/driver/workers/password.rs", &[("PASSWORD_SIZE_BYTES_MAX", Count, "Password")]),
    ("shard/src/resource_plan.rs", &[
        ("FILES_RESERVED", Count, "Client connections"),
        ("PEER_FILES", Count, "Client connections"),
    ]),
    ("shard/src/limits.rs", &[
        ("QUOTA_DEFAULT_BYTES", Bytes, "Size of the store"),
        ("FULL_STORE_ACCOUNTS_BYTES", Bytes, "Additions to users and roles in a full store"),
        ("REQUEST_TIMEOUT_BASE_US", Microseconds, "Time for a request"),
        ("SESSIONS_MAX", Count, "Connections per core"),
        ("READS_MAX", Count, "Reads in progress"),
        ("READS_LOCAL_RESERVED", Count, "The part of the reads in progress that is reserved for serializable ones"),
        ("STALLED_CLIENT_US_MAX", Microseconds, "Time without reading, while half of the budget is in use"),
        ("STALLED_CLIENT_BYTES", Bytes, "Least that counts as reading"),
        ("SHARED_EVENTS_BYTES_MIN", Bytes, "Events while memory is short"),
        ("WATCH_CREDIT_BYTES", Bytes, "Unread events per stream"),
    ]),
    ("shard/src/replica/auth/signed.rs", &[
        ("TOKEN_SIZE_BYTES_MAX", Bytes, "Signed token"),
    ]),
    ("shard/src/replica/auth/token_table.rs", &[("TOKENS_MAX", Count, "Simple tokens")]),
    ("shard/src/replica/compaction/mod.rs", &[
        ("HELD_COMPACTIONS_MAX", Count, "Physical compactions that wait"),
    ]),
    ("shard/src/replica/read/usage.rs", &[
        ("RUNNING_MAX", Count, "Runs of [`usage`](../space-and-load.md) in progress, per keyspace or shard of a member"),
    ]),
    ("engine/src/mvcc/read/usage/mod.rs", &[
        ("RESTARTS_MAX", Count, "Compactions that overtake one run of `usage`"),
    ]),
    ("engine/src/mvcc/read/usage/tally.rs", &[("KEY_BYTES_MAX", Bytes, "Key or prefix in `usage`")]),
    ("shard/src/call/insight.rs", &[
        ("DEPTH_MAX", Count, "Levels of prefixes"),
        ("PREFIXES_MAX", Count, "Listed prefixes"),
        ("ROWS_MAX", Count, "Rows of any other list"),
    ]),
    ("shard/src/replica/insight.rs", &[
        ("TOP_CALLS_MAX", Count, "Calls of `top`, per keyspace or shard of a member"),
    ]),
    ("shard/src/replica/watch/slow.rs", &[("EXAMINED_MAX", Count, "Watches that `top` examines")]),
    ("member/src/driver/audit/mod.rs", &[
        ("QUEUE_BYTES_MAX", Bytes, "[Audit lines](../audit-log.md#dropped-lines) that wait for the file"),
    ]),
    ("shard/src/observer/audit/describe.rs", &[("KEYS_MAX", Count, "Keys in an audit line")]),
    ("shard/src/replica/compaction/pins.rs", &[
        ("STREAM_AGE_US_MAX", Microseconds, "Life of a stream's pin"),
        ("STREAM_PINS_MAX", Count, "Pins per shard and member"),
    ]),
    ("shard/src/replica/read/backup.rs", &[("BACKUPS_MAX", Count, "Backups in progress")]),
    ("shard/src/replica/write/forward.rs", &[
        ("REQUESTS_MAX", Count, "Lease requests forwarded to the leader"),
    ]),
    ("shard/src/replica/write/add_gate.rs", &[
        ("HELD_MAX", Count, "Additions of members that wait for a checkpoint"),
    ]),
    ("shard/src/replica/write/pending.rs", &[("PROPOSALS_PENDING_MAX", Count, "Writes in progress")]),
    ("shard/src/replica/watch/streams.rs", &[
        ("COMPACTED_MAX", Count, "Compacted watches whose ids a stream keeps"),
    ]),
    ("shard/src/memory/clients.rs", &[
        ("INPUT_BYTES_PER_CORE_MAX", Bytes, "`input`"),
        ("CALLS_BYTES_PER_CORE_MAX", Bytes, "`calls`"),
    ]),
    ("shard/src/session/http/gateway.rs", &[
        ("REQUESTS_MAX", Count, "Requests in one body of a stream"),
        ("BODY_OVERHEAD_BYTES", Bytes, "Body or WebSocket message"),
    ]),
    ("shard/src/session/grpc/mod.rs", &[("MESSAGE_SLACK_BYTES", Bytes, "Size of a gRPC request message")]),
    ("shard/src/session/grpc/request.rs", &[
        ("PEER_URLS_SIZE_BYTES_MAX", Bytes, "Peer URLs of a member"),
    ]),
];

fn read(file: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file);
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// The value of a constant that is a product of numbers, which may be shifted left.
fn constant(source: &str, name: &str) -> Option<u64> {
    let definition = source.split_once(&format!("const {name}: "))?.1;
    let expression = definition.split_once(';')?.0.split_once('=')?.1;
    let product = |text: &str| -> Option<u64> {
        text.split('*').map(|number| number.trim().replace('_', "").parse::<u64>().ok()).product()
    };
    let (base, shift) = expression.split_once("<<").unwrap_or((expression, "0"));
    Some(product(base)? << product(shift)?)
}

fn written(value: u64, unit: Unit) -> String {
    match unit {
        Count if value < 1_000 => value.to_string(),
        Count => format!("{},{:03}", written(value / 1_000, Count), value % 1_000),
        Bytes => {
            let power = value.ilog(1024);
            let name = ["bytes", "KiB", "MiB", "GiB"][power as usize];
            format!("{} {name}", value as f64 / 1024_u64.pow(power) as f64)
        }
        Milliseconds => format!("{} s", value as f64 / 1e3),
        Microseconds => format!("{} s", value as f64 / 1e6),
    }
}

#[test]
fn the_page_of_limits_states_the_constants() {
    let pages = ["docs/reference/limits.md", "docs/design/bounds.md"].map(read).join("\n");
    let pages = pages.replace("; ", " ").replace(", ", " ");
    let mut faults = Vec::new();
    for (file, bounds) in BOUNDS {
        let source = read(file);
        for (name, unit, row) in *bounds {
            let start = format!("| {} |", row.replace(", ", " "));
            let cells = pages.lines().find_map(|line| line.strip_prefix(&start));
            let stated = cells.and_then(|cells| cells.split('|').next());
            let value = constant(&source, name).map(|value| written(value, *unit));
            if !stated
                .zip(value.as_ref())
                .is_some_and(|(cell, value)| cell.contains(&format!(" {value} ")))
            {
                faults
                    .push(format!("{name} in {file} is {value:?}, row \"{row}\" says {stated:?}"));
            }
        }
    }
    assert!(faults.is_empty(), "the documented bounds differ:\n{}", faults.join("\n"));
}
