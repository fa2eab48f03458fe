//! [`InOrder`], which makes clients that try their endpoints in the given order.

use crate::client::Client;
use crate::destination::{Destination, Purpose};
use crate::error::Error;
use crate::options::{Options, ScopedOptions};
use crate::sharded::ShardedClient;

/// The options of a client that prefers its endpoints in the given order, as when the first is the nearest.
/// Other clients each draw a random order, which spreads a fleet over the members.
#[derive(Clone, Debug)]
pub struct InOrder(ScopedOptions);

impl Options {
    /// Keeps the order of the endpoints.
    pub fn in_order(self) -> InOrder {
        InOrder(self.into())
    }
}

impl ScopedOptions {
    /// Keeps the order of the endpoints.
    pub fn in_order(self) -> InOrder {
        InOrder(self)
    }
}

impl InOrder {
    /// Like [`Client::connect_scoped`].
    ///
    /// # Errors
    /// As for [`Client::connect_scoped`].
    pub async fn connect(self) -> Result<Client, Error> {
        self.lazy()?.once_connected().await
    }

    /// Like [`Client::lazy_scoped`].
    ///
    /// # Errors
    /// As for [`Client::lazy`].
    pub fn lazy(self) -> Result<Client, Error> {
        self.destination(Purpose::Unsharded).map(Client::start)
    }

    /// Like [`ShardedClient::connect`].
    ///
    /// # Errors
    /// As for [`ShardedClient::connect`].
    pub async fn connect_sharded(self) -> Result<ShardedClient, Error> {
        ShardedClient::connect_to(self.destination(Purpose::AnyShard)?).await
    }

    fn destination(self, purpose: Purpose) -> Result<Destination, Error> {
        Ok(Destination { shuffle: None, ..Destination::new(self.0, purpose)? })
    }
}
