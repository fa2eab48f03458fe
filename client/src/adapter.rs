//! Lets `corestone ctl` put an adapter between its clients and a server that has only gRPC.

use std::sync::OnceLock;

use futures_util::future::BoxFuture;
use tokio::io::DuplexStream;

use crate::options::Options;

/// Serves the binary protocol in this process, on behalf of a server that lacks it.
pub trait Adapter: Sync {
    /// Whether to use the adapter without trying the server's own binary protocol.
    fn is_required(&self) -> bool;

    /// Whether all clients try their endpoints in the given order.
    fn keeps_order(&self) -> bool;

    /// Connects to `url`. With `only_etcd`, this must fail if the server is corestone.
    fn open<'a>(
        &self,
        url: String,
        options: &'a Options,
        only_etcd: bool,
    ) -> BoxFuture<'a, Result<DuplexStream, String>>;
}

/// The adapter of all clients in this process.
pub static ADAPTER: OnceLock<&dyn Adapter> = OnceLock::new();
