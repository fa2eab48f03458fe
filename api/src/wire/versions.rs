//! Binary-protocol encoding of the requests that read or upgrade the cluster version, and of their
//! response.
//!
//! The cluster version is the replicated number that determines which log entries and stored
//! records may be used. A client sends these requests only to a server that announces
//! [`FEATURE_VERSIONS`].
//!
//! Source: docs/format/wire.md.

use zerocopy::little_endian::U16;

use super::client::ClientRequest;
use super::error::Malformed;
use super::hello::FEATURE_VERSIONS;
use super::opcode::Opcode;
use super::reader::{Reader, push_text};
use super::response::WireResponseHeader;

/// A request whose response is [`Versions`]. It has no body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionRequest {
    /// Reads the versions.
    Get,
    /// Switches the cluster to the highest version that the member supports.
    Upgrade,
}

/// A member's release and the cluster versions that it uses and supports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Versions {
    /// The release of corestone that the member runs, such as `0.2.0`.
    pub release: String,
    /// The cluster version that is in effect, as far as the member has applied the log.
    pub cluster_version: u16,
    /// The highest cluster version that the member supports.
    pub cluster_version_max: u16,
}

impl VersionRequest {
    /// Decodes a client's frame. Returns `None` if the opcode is not that of a version request.
    pub(super) fn decode(opcode: Opcode, body: &[u8]) -> Option<Result<VersionRequest, Malformed>> {
        let request = match opcode {
            Opcode::Versions => VersionRequest::Get,
            Opcode::ClusterUpgrade => VersionRequest::Upgrade,
            _ => return None,
        };
        Some(Reader::new(body).finish().map(|()| request))
    }

    pub(super) fn response_opcode(self) -> Opcode {
        match self {
            VersionRequest::Get => Opcode::VersionsReply,
            VersionRequest::Upgrade => Opcode::ClusterUpgradeReply,
        }
    }
}

impl ClientRequest for VersionRequest {
    fn opcode(&self) -> Opcode {
        match self {
            VersionRequest::Get => Opcode::Versions,
            VersionRequest::Upgrade => Opcode::ClusterUpgrade,
        }
    }

    fn is_write(&self) -> bool {
        // A second upgrade changes nothing.
        false
    }

    fn encode(&self, _output: &mut Vec<u8>) {}

    fn features(&self) -> u64 {
        FEATURE_VERSIONS
    }
}

impl Versions {
    /// Creates the value from its fields.
    pub fn new(release: &str, cluster_version: u16, cluster_version_max: u16) -> Versions {
        Versions { release: release.to_owned(), cluster_version, cluster_version_max }
    }

    pub(super) fn encode(&self, output: &mut Vec<u8>) {
        output.extend_from_slice(&self.cluster_version.to_le_bytes());
        output.extend_from_slice(&self.cluster_version_max.to_le_bytes());
        push_text(output, &self.release);
    }

    /// Decodes the complete body of a response.
    ///
    /// # Errors
    /// [`Malformed`] if the body is invalid.
    pub fn decode(body: &[u8]) -> Result<(WireResponseHeader, Versions), Malformed> {
        let mut reader = Reader::new(body);
        let header = WireResponseHeader::decode(&mut reader)?;
        let cluster_version = reader.fixed::<U16>()?.get();
        let cluster_version_max = reader.fixed::<U16>()?.get();
        let versions = Versions::new(reader.text()?, cluster_version, cluster_version_max);
        reader.finish()?;
        Ok((header, versions))
    }
}
