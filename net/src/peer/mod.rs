//! The peer protocol, which members use to talk to each other, as a sans-IO codec.
//!
//! [`PeerConnection`] is one end of a connection. It starts with an exchange of [`Hello`]s
//! (handshake messages that identify each side) and then carries [`PeerMessage`]s, batched into
//! checksummed frames.
//!
//! Invariants:
//! - The payload of log entries and database pages is copied once when sent. When received, it is
//!   sliced from one shared copy of the frame.
//! - A frame without such a payload is decoded without allocating.
//!
//! Source: docs/format/peer.md.

mod assembly;
mod connection;
mod decode;
mod encode;
mod error;
mod frame;
mod hello;
mod hold;
mod hosted;
mod kind;
mod layout;
pub mod limits;
mod message;
mod outbox;
mod pin;
mod reader;
mod renewal;
mod store_limit;
mod watermark;

pub use connection::{Event, PeerConnection};
pub use error::{PeerError, SendError};
pub use hello::{Hello, MAGIC, Purpose, Refusal, Sniff, VERSION, is_hello, peek_cluster_id};
pub use hold::HoldMessage;
pub use hosted::HostedMessage;
pub use kind::MessageKind;
pub use message::{
    KeysWanted, Lane, LeaderRequest, LeaderRequestError, LeaderResponse, NotAppended, PageRun,
    PageRunRequest, PeerMessage,
};
pub use pin::PinNotice;
pub use renewal::Renewal;
pub use store_limit::StoreLimit;
pub use watermark::Watermark;

#[cfg(test)]
mod codec_test;
#[cfg(test)]
mod connection_test;
#[cfg(test)]
mod golden_test;
#[cfg(test)]
mod sample;
