//! Reads the storage's own clock, through the time that it has given to a file.

use object_store::ObjectStoreExt;

use super::Store;
use crate::archive::error::ArchiveError;

impl Store {
    /// When a file was written, in microseconds since 1970. S3 rounds it down to a second.
    pub(in crate::archive) async fn written_at_us(&self, path: &str) -> Result<i64, ArchiveError> {
        let file = self.objects.head(&path.into()).await;
        Ok(file
            .map_err(|error| self.failed("read", path, &error))?
            .last_modified
            .timestamp_micros())
    }
}
