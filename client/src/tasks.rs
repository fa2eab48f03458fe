//! The client's background tasks. One task opens a connection whenever the client needs one. Each
//! connection has its own task, which reads from the socket, writes to it and sends keep-alive
//! pings.

use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::backoff::Backoff;
use crate::connection::ConnectionState;
use crate::dial::{Dialed, Stream, dial};
use crate::error::Error;
use crate::shared::{Outgoing, Shared};

/// Opens a connection whenever one is needed, until the client is closed.
pub(crate) async fn maintain_connection(shared: Arc<Shared>) {
    let options = &shared.options;
    let mut backoff = Backoff::new(options.backoff_min, options.backoff_max);
    let mut slot = 0;
    let mut keyspace_id = 0;
    let mut installed_at: Option<Instant> = None;
    while let Some(redirect) = shared.wait_until_connect_needed().await {
        match installed_at.take() {
            // Back off if the last connection was short-lived: a server may accept connections only
            // to drop or redirect them.
            Some(at) if at.elapsed() < options.backoff_max => {
                sleep(backoff.next_delay()).await;
            }
            Some(_) => backoff.reset(),
            None => {}
        }
        let endpoint =
            redirect.unwrap_or_else(|| shared.endpoints[slot % shared.endpoints.len()].clone());
        let error = match dial(&endpoint, options, shared.purpose, keyspace_id).await {
            Ok(Dialed { stream, session, shard_map }) => {
                keyspace_id = shard_map.as_ref().map_or(0, |map| map.id);
                let Some((generation, outgoing)) = shared.install(endpoint, session, shard_map)
                else {
                    return;
                };
                tokio::spawn(run_connection(Arc::clone(&shared), generation, stream, outgoing));
                installed_at = Some(Instant::now());
                // If this connection fails, start with the next endpoint.
                slot += 1;
                continue;
            }
            Err(error) => error,
        };
        shared.on_dial_failed(error);
        slot += 1;
        if slot.is_multiple_of(shared.endpoints.len()) {
            sleep(backoff.next_delay()).await;
        }
    }
}

/// Serves one connection until it fails or is no longer needed.
async fn run_connection(
    shared: Arc<Shared>,
    generation: u64,
    stream: Box<dyn Stream>,
    outgoing: Arc<Notify>,
) {
    let (read_half, write_half) = split(stream);
    let error = tokio::select! {
        error = read_all(&shared, generation, read_half) => error,
        error = write_all(&shared, generation, write_half, &outgoing) => error,
        error = keep_alive(&shared, generation) => error,
    };
    shared.on_connection_lost(generation, error);
}

async fn read_all(
    shared: &Shared,
    generation: u64,
    mut stream: ReadHalf<Box<dyn Stream>>,
) -> Error {
    let mut buffer = vec![0; READ_SIZE_BYTES];
    loop {
        match stream.read(&mut buffer).await {
            Ok(0) => return lost("connection closed by the server"),
            Ok(size) => match shared.on_received(generation, &buffer[..size]) {
                Ok(ConnectionState::Open) => {}
                Ok(ConnectionState::Done) => return lost("retired"),
                Err(error) => return error,
            },
            Err(error) => return lost(&error.to_string()),
        }
    }
}

async fn write_all(
    shared: &Shared,
    generation: u64,
    mut stream: WriteHalf<Box<dyn Stream>>,
    outgoing: &Notify,
) -> Error {
    let mut buffer = Vec::new();
    loop {
        match shared.outgoing(generation, buffer) {
            Outgoing::Bytes(mut bytes) => {
                let written = async {
                    stream.write_all(&bytes).await?;
                    // TLS may buffer what was written.
                    stream.flush().await
                };
                if let Err(error) = written.await {
                    return lost(&error.to_string());
                }
                bytes.clear();
                bytes.shrink_to(READ_SIZE_BYTES);
                buffer = bytes;
            }
            Outgoing::Nothing(empty) => {
                buffer = empty;
                outgoing.notified().await;
                // Let other ready tasks add their requests to this write.
                tokio::task::yield_now().await;
            }
            Outgoing::End => return lost("retired"),
        }
    }
}

async fn keep_alive(shared: &Shared, generation: u64) -> Error {
    let mut ticks = interval(shared.options.keep_alive_interval / 2);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if let Err(error) = shared.on_tick(generation) {
            return error;
        }
    }
}

fn lost(reason: &str) -> Error {
    Error::Unreachable { reason: reason.to_owned() }
}

/// The size of the read buffer, and the capacity that the write buffer keeps between writes.
const READ_SIZE_BYTES: usize = 256 * 1024;
