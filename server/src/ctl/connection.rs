//! Creates the clients through which `corestone ctl` commands reach the cluster.

use corestone_client::{Client, Options};

use super::{EXIT_BAD_ARGUMENTS, Failure};

/// Creates a client that connects on its first request, within the command timeout.
pub(super) fn connect(options: Options) -> Result<Client, Failure> {
    Client::lazy(options).map_err(|error| Failure::new(EXIT_BAD_ARGUMENTS, error.to_string()))
}

/// Returns a copy of `options` that connects only to `endpoint`.
pub(super) fn with_endpoint(options: &Options, endpoint: &str) -> Options {
    Options { endpoints: vec![endpoint.to_owned()], ..options.clone() }
}
