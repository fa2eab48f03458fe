//! Tests that idle clients may send HTTP/2 pings over TLS, as in etcd, but cannot flood the member.

use kit::runtime::block_on_within;
use kit::wait::TIMEOUT;
use net::http2::frame::{PREFACE, kind};
use net::http2::limits::BUDGET_MAX;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::clients::{CORESTONE, WithTls, address_of};

const BATCH: usize = 1_000;

/// Sends up to `batches` of `count` pings on a new connection, each batch once the previous one has
/// been acknowledged. Returns the text of a GOAWAY frame, if one arrives.
async fn ping(
    mut socket: impl AsyncRead + AsyncWrite + Unpin,
    batches: usize,
    count: usize,
) -> Option<String> {
    socket
        .write_all(&[&PREFACE[..], &[0, 0, 0, kind::SETTINGS, 0, 0, 0, 0, 0]].concat())
        .await
        .unwrap();
    let ping = [&[0, 0, 8, kind::PING][..], &[0; 13]].concat();
    for _ in 0..batches {
        socket.write_all(&ping.repeat(count)).await.unwrap();
        socket.flush().await.unwrap();
        let mut acknowledged = 0;
        while acknowledged < count {
            let mut head = [0; 9];
            socket.read_exact(&mut head).await.unwrap();
            let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
            socket.read_exact(&mut payload).await.unwrap();
            if head[3] == kind::GOAWAY {
                return Some(String::from_utf8(payload.split_off(8)).unwrap());
            }
            acknowledged += usize::from(head[3] == kind::PING);
        }
    }
    None
}

#[test]
fn only_a_flood_of_pings_ends_an_idle_tls_connection() {
    let server = WithTls::start(&CORESTONE, &[]);
    block_on_within(TIMEOUT, async {
        assert_eq!(ping(server.connect().await, 20, 1).await, None);
        let flood = ping(server.connect().await, 10 * BUDGET_MAX as usize / BATCH, BATCH).await;
        assert!(flood.is_some());
        let plain = tokio::net::TcpStream::connect(address_of(&server.member.client_url())).await;
        assert_eq!(ping(plain.unwrap(), 20, 1).await.as_deref(), Some("too_many_pings"));
    });
}
