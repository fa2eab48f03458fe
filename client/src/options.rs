//! The client's settings and their defaults.

use std::fmt;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

/// A user name and password, for clusters with authentication enabled. The `Debug` output omits the
/// password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The user's name.
    pub name: String,
    /// The user's password in plain text.
    pub password: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The settings of a [`Client`](crate::Client).
///
/// Start from [`Options::new`] and override fields with struct update syntax.
///
/// ```
/// use std::time::Duration;
///
/// use corestone_client::{Client, Error, Options};
///
/// async fn connect() -> Result<Client, Error> {
///     let options = Options {
///         request_timeout: Duration::from_secs(2),
///         ..Options::new(["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"])
///     };
///     Client::connect_with(options).await
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    /// The members' client URLs or binary URLs. Each client tries them in its own random order, unless it is
    /// made [in order](Options::in_order).
    ///
    /// Each endpoint is `host:port`, `http://host:port`, `https://host:port`, `unix://path` or
    /// `unixs://path`. The port defaults to 2379. `https` and `unixs` need a TLS configuration; if
    /// there is one, `unix` and endpoints without a scheme use TLS too.
    pub endpoints: Vec<String>,
    /// The user to authenticate as. Each new connection authenticates once, which may take up to
    /// `request_timeout`. Default: none.
    ///
    /// Without TLS, the password travels in plain text. Credentials are accepted while the cluster has
    /// authentication disabled, so you can deploy them before you enable it.
    ///
    /// [`Client::set_credentials`](crate::Client::set_credentials) replaces them. A refused login ends the
    /// client's watches. If they must outlast a change of password, switch to a second user first.
    pub credentials: Option<Credentials>,
    /// The TLS configuration for `https` endpoints and endpoints without a scheme. Default: none.
    ///
    /// The server's certificate must be valid for the endpoint's host. `http://` endpoints never use TLS.
    /// For a client certificate, build the configuration with `with_client_auth_cert`.
    #[cfg(feature = "tls")]
    pub tls: Option<std::sync::Arc<tokio_rustls::rustls::ClientConfig>>,
    /// The time limit for a request, including waiting for a connection and retries. Default: 7 s.
    pub request_timeout: Duration,
    /// The time limit for one connection attempt, including the handshakes. Default: 2 s.
    pub connect_timeout: Duration,
    /// The client probes its member twice in this time, and looks for another one if a probe gets no
    /// response for half of it. Must not be zero. Default: 2 s.
    pub keep_alive_interval: Duration,
    /// How much longer a connection may be silent before the client closes it, although it has found no
    /// better member. Default: 6 s.
    pub keep_alive_timeout: Duration,
    /// The initial delay after connecting has failed on every endpoint. It doubles with each such
    /// round, and a random part of up to half is subtracted. Must not exceed `backoff_max`.
    /// Default: 10 ms.
    pub backoff_min: Duration,
    /// The longest delay between rounds of connection attempts. Default: 1 s.
    pub backoff_max: Duration,
    /// The maximum number of requests in flight. Further requests wait. Default: 1024.
    pub requests_in_flight_max: usize,
    /// New requests wait while this many bytes are queued for the socket. Default: 8 MiB.
    pub output_bytes_max: usize,
    /// The flow-control window of each watch. The server pauses a watch while this many bytes of
    /// its events are in flight or unread. Default: 4 MiB.
    pub watch_window_bytes: usize,
    /// The name that the client sends in its handshake. Default: `corestone-client/` and the
    /// crate's version.
    pub client_name: String,
}

/// [`Options`] together with the keyspace to use. It dereferences to the options.
#[derive(Clone, Debug)]
pub struct ScopedOptions {
    /// The settings that do not depend on the keyspace.
    pub base: Options,
    /// `NAME`, or `NAME/3` for one shard of a sharded keyspace. `None` means the keyspace that the
    /// port or the TLS server name stands for, or else the default keyspace. The client refuses
    /// an empty name, and `None` with endpoints whose host names stand for different keyspaces.
    pub keyspace: Option<String>,
}

impl From<Options> for ScopedOptions {
    fn from(base: Options) -> ScopedOptions {
        ScopedOptions { base, keyspace: None }
    }
}

impl Deref for ScopedOptions {
    type Target = Options;

    fn deref(&self) -> &Options {
        &self.base
    }
}

impl DerefMut for ScopedOptions {
    fn deref_mut(&mut self) -> &mut Options {
        &mut self.base
    }
}

impl Default for Options {
    fn default() -> Options {
        Options {
            endpoints: Vec::new(),
            credentials: None,
            #[cfg(feature = "tls")]
            tls: None,
            request_timeout: Duration::from_secs(7),
            connect_timeout: Duration::from_secs(2),
            keep_alive_interval: Duration::from_secs(2),
            keep_alive_timeout: Duration::from_secs(6),
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_secs(1),
            requests_in_flight_max: 1024,
            output_bytes_max: 8 * 1024 * 1024,
            watch_window_bytes: 4 * 1024 * 1024,
            client_name: concat!("corestone-client/", env!("CARGO_PKG_VERSION")).to_owned(),
        }
    }
}

impl Options {
    /// Returns the default options with these endpoints.
    pub fn new<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Options {
        let endpoints = endpoints.into_iter().map(Into::into).collect();
        Options { endpoints, ..Options::default() }
    }

    /// Selects a keyspace: `NAME`, or `NAME/3` for one shard of a sharded keyspace. The default
    /// keyspace is `default`; an empty name is an error.
    pub fn in_keyspace(self, name: impl Into<String>) -> ScopedOptions {
        ScopedOptions { base: self, keyspace: Some(name.into()) }
    }

    /// The period of a connection's timers.
    pub(crate) fn tick(&self) -> Duration {
        self.keep_alive_interval / 4
    }

    #[cfg(feature = "tls")]
    pub(crate) fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    #[cfg(not(feature = "tls"))]
    pub(crate) fn has_tls(&self) -> bool {
        false
    }
}
