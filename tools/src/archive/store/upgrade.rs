//! Opens an archive of format 1, and raises it to the current format.
//!
//! Invariant: the marker is replaced in one step.

use serde_json::Value;

use super::{MARKER_PATH, MARKER_SIZE_BYTES_MAX, Store, marker};
use crate::archive::error::ArchiveError;

impl Store {
    /// The ID of the archive's cluster, if the archive has format 1.
    pub(in crate::archive) async fn format_1_owner(&self) -> Result<Option<u64>, ArchiveError> {
        let text = self.read_start(MARKER_PATH, MARKER_SIZE_BYTES_MAX).await?;
        let marker: Value = serde_json::from_slice(&text.unwrap_or_default()).unwrap_or_default();
        let id = marker["cluster_id"].as_str().and_then(|id| u64::from_str_radix(id, 16).ok());
        Ok(id.filter(|_| marker["format"] == 1))
    }

    /// Like [`Store::expect_archive`], for a command that reads every format.
    pub(in crate::archive) async fn expect_readable(&self) -> Result<u64, ArchiveError> {
        match self.format_1_owner().await? {
            Some(cluster_id) => Ok(cluster_id),
            None => self.expect_archive().await,
        }
    }

    /// Makes the releases that read only format 1 refuse this archive.
    pub(in crate::archive) async fn upgrade(&self) -> Result<(), ArchiveError> {
        let Some(cluster_id) = self.format_1_owner().await? else { return Ok(()) };
        self.replace(MARKER_PATH, marker(cluster_id)).await
    }
}
