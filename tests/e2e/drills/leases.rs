//! The leases of a drill: each group has one that is renewed, and one that is abandoned before each
//! procedure.

use std::time::{Duration, Instant};

use corestone_client::{Client, PutRequest, RangeRequest};

const TTL: Duration = Duration::from_secs(10);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
const ABANDONED_TTL_S: i64 = 2;

#[derive(Default)]
pub struct Holder {
    /// The lease, and when its last acknowledged grant or renewal was sent.
    held: Option<(i64, Instant)>,
    pub violation: Option<String>,
}

impl Holder {
    pub fn forget(&mut self) {
        self.held = None;
    }

    /// Grants or renews the lease, if that is due. A failed call is repeated the next time.
    pub async fn keep(&mut self, client: &Client) {
        let sent = Instant::now();
        let Some((id, renewed)) = self.held else {
            let granted = client.lease_grant(TTL.as_secs().cast_signed()).await;
            return self.held = granted.ok().map(|it| (it.id, sent));
        };
        if renewed.elapsed() < RENEWAL_INTERVAL {
            return;
        }
        match client.lease_keep_alive(id).await {
            Ok(lease) if 0 < lease.ttl_s => self.held = Some((id, sent)),
            Ok(_) => {
                let age = renewed.elapsed();
                if age < TTL {
                    self.violation = Some(format!("lease {id:x} was gone {age:?} after a renewal"));
                }
                self.forget();
            }
            Err(_) => {}
        }
    }
}

/// Puts `key` with a short lease.
pub async fn abandon(client: &Client, key: &str) -> Result<(), String> {
    let lease = client.lease_grant(ABANDONED_TTL_S).await.map_err(|it| it.to_string())?.id;
    let put = PutRequest { key: key.as_bytes(), lease, ..PutRequest::default() };
    client.put_with(put).await.map(drop).map_err(|it| it.to_string())
}

/// Fails while a key of an abandoned lease exists.
pub async fn check_ended(client: &Client) -> Result<(), String> {
    let range =
        RangeRequest { key: b"abandoned/", range_end: b"abandoned0", ..RangeRequest::default() };
    match client.range(range).await.map_err(|it| it.to_string())?.count {
        0 => Ok(()),
        count => Err(format!("{count} of its keys remain")),
    }
}
