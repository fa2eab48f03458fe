//! Connects simulated clients to one core, and keeps their pipelines full.

use shard::input::{ConnectionId, Input};

use crate::client::{Client, Protocol};
use crate::driver::Driver;

/// A core and its clients.
pub struct Load {
    /// The core.
    pub driver: Driver,
    /// The clients, in the order of their connection IDs.
    pub clients: Vec<Client>,
}

impl Load {
    /// Opens the connections, and exchanges their handshakes.
    pub fn connected(mut driver: Driver, protocol: Protocol, connections: usize) -> Load {
        let listener = protocol.listener();
        for connection in (0..connections as u64).map(ConnectionId) {
            driver.inputs.push(Input::Accepted { connection, listener });
        }
        let clients = (0..connections).map(|_| Client::new(protocol)).collect();
        let mut load = Load { driver, clients };
        load.exchange(Driver::step);
        load
    }

    /// Runs `step` on the clients' requests, and returns the number of responses.
    pub fn exchange(&mut self, step: fn(&mut Driver)) -> u64 {
        for (number, client) in self.clients.iter_mut().enumerate() {
            let (connection, bytes) = (ConnectionId(number as u64), client.take_output());
            if !bytes.is_empty() {
                self.driver.inputs.push(Input::Received { connection, bytes });
            }
        }
        step(&mut self.driver);
        let sent = self.driver.sent.drain(..);
        sent.map(|(to, bytes)| self.clients[to.0 as usize].take_responses(&bytes)).sum()
    }

    /// Completes `count` calls, with `calls_each` in flight per connection. `call` queues one.
    ///
    /// # Errors
    /// The first error of `check`, which is called before each step.
    pub fn run<E>(
        &mut self,
        count: u64,
        calls_each: usize,
        mut call: impl FnMut(&mut Client),
        mut check: impl FnMut() -> Result<(), E>,
    ) -> Result<(), E> {
        let (mut made, mut completed) = (0, 0);
        while completed < count {
            check()?;
            for client in &mut self.clients {
                while client.outstanding < calls_each && made < count {
                    call(client);
                    made += 1;
                }
            }
            completed += self.exchange(Driver::step);
        }
        Ok(())
    }

    /// The sum of a count over all clients.
    pub fn total(&self, count: fn(&Client) -> u64) -> u64 {
        self.clients.iter().map(count).sum()
    }
}
