//! The background task of one connection, which reads from the socket, writes to it and drives its timers.

use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::connection::ConnectionState;
use crate::dial::Stream;
use crate::error::Error;
use crate::shared::{Outgoing, Shared};

/// Serves one connection until it fails or is no longer needed.
pub(crate) async fn run_connection(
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
    loop {
        sleep(shared.options.tick()).await;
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
