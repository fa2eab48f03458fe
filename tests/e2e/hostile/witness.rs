//! A well-behaved client that a test uses to show that an injected fault or bad input did no harm.
//! The client remembers its acknowledged writes, and checks that they are intact and that the
//! member still accepts its requests.

use corestone_client::{Client, Error, Options};
use kit::process::Member;
use kit::runtime::block_on;
use kit::tool::binary_endpoint;

use crate::TIMEOUT;

/// A client that remembers what it wrote.
pub struct Witness {
    /// The key and value of each acknowledged put.
    written: Vec<(String, Vec<u8>)>,
}

impl Witness {
    /// Creates a witness and writes its first keys.
    pub fn start(member: &Member) -> Witness {
        let mut witness = Witness { written: Vec::new() };
        witness.write(member, KEYS, 200);
        witness
    }

    /// Writes `count` more keys, with values of this size.
    pub fn write(&mut self, member: &Member, count: usize, value_bytes: usize) {
        let first = self.written.len();
        block_on(async {
            let client = connect(member).await;
            for slot in first..first + count {
                let (key, value) = (format!("witness/{slot:06}"), value_of(slot, value_bytes));
                client.put(&key, &value).await.unwrap();
                self.written.push((key, value));
            }
        });
    }

    /// Writes until a put fails, and returns the error.
    ///
    /// # Panics
    /// If all `count` puts succeed.
    pub fn write_until_refused(
        &mut self,
        member: &Member,
        count: usize,
        value_bytes: usize,
    ) -> Error {
        let first = self.written.len();
        block_on(async {
            let client = connect(member).await;
            for slot in first..first + count {
                let (key, value) = (format!("witness/{slot:06}"), value_of(slot, value_bytes));
                match client.put(&key, &value).await {
                    Ok(_) => self.written.push((key, value)),
                    Err(error) => return error,
                }
            }
            panic!("{count} values of {value_bytes} bytes were all accepted")
        })
    }

    /// Asserts that the member is running, has every written key, and accepts another put.
    ///
    /// # Panics
    /// If it does not.
    pub fn check(&mut self, member: &mut Member) {
        assert!(member.is_running(), "the process ended:\n{}", member.log().tail(20));
        self.check_reads(member);
        self.write(member, 1, 10);
    }

    /// Asserts that every written key has its value.
    pub fn check_reads(&self, member: &Member) {
        self.try_reads(member).unwrap();
    }

    /// Asserts that every written key has its value, but returns the error of the first read that
    /// fails.
    pub fn try_reads(&self, member: &Member) -> Result<(), Error> {
        block_on(async {
            let client = try_connect(member).await?;
            for (key, value) in &self.written {
                let response = client.get(key).await?;
                let found = response.kvs.first().unwrap_or_else(|| panic!("{key} is lost"));
                assert!(found.value == value, "{key} has another value");
            }
            Ok(())
        })
    }

    /// Reads every written key, and returns the error messages of the refused reads. Asserts that
    /// all other reads return the right value.
    pub fn refused_reads(&self, member: &Member) -> Vec<String> {
        let mut refused = Vec::new();
        block_on(async {
            let client = connect(member).await;
            for (key, value) in &self.written {
                match client.get(key).await {
                    Ok(response) => {
                        let found = response.kvs.first().unwrap_or_else(|| panic!("{key} is lost"));
                        assert!(found.value == value, "{key} has another value");
                    }
                    Err(Error::Status { message, .. }) => refused.push(message),
                    Err(error) => panic!("{key}: {error}: {}", member.log().tail(5)),
                }
            }
        });
        refused
    }

    /// The number of keys written.
    pub fn count(&self) -> usize {
        self.written.len()
    }
}

fn value_of(slot: usize, size_bytes: usize) -> Vec<u8> {
    let mark = format!("value-of-{slot:06}-");
    mark.bytes().cycle().take(size_bytes).collect()
}

/// Connects a binary-protocol client with a long request timeout.
pub async fn connect(member: &Member) -> Client {
    try_connect(member).await.unwrap()
}

async fn try_connect(member: &Member) -> Result<Client, Error> {
    let options = Options { request_timeout: TIMEOUT, ..Options::new([binary_endpoint(member)]) };
    Client::connect_with(options).await
}

const KEYS: usize = 50;
