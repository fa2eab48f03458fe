//! The entry points of the fuzz targets for archives, which are in `tests/fuzz`.

use std::path::Path;

use bytes::Bytes;
use net::etcd::backup::CHECKSUM_SIZE_BYTES;
use prost::Message;

use super::choice::Request;
use super::error::ArchiveError;
use super::group::{Group, Selector};
use super::moment::Target;
use super::rebuild::Rebuilt;
use super::report::{self, Format};
use super::segment::{HEAD_SIZE_BYTES_MAX, Header, Segment};
use super::store::{MARKER_PATH, Scratch, Store};
use super::survey::{Depth, survey};

/// Returns whether `file` is a valid segment.
pub fn read_segment(file: Vec<u8>) -> bool {
    let mut file = Bytes::from(file);
    let Ok(segment) = Segment::read(&file) else { return false };
    file.truncate(HEAD_SIZE_BYTES_MAX as usize + size_of::<u32>());
    assert_eq!(Header::read(&file).map(|(header, _)| header), Ok(segment.header));
    true
}

/// The contents of an archive. The sizes and checksums in the headers are ignored.
pub struct Archive<'a> {
    /// The file that identifies the archive.
    pub marker: &'a [u8],
    /// Backup files, in the order in which the segments add them.
    pub bases: Vec<Vec<u8>>,
    /// The header and the body of each segment.
    pub segments: Vec<(&'a [u8], &'a [u8])>,
}

impl Archive<'_> {
    /// Returns whether the archive has no defect, and a restore succeeds.
    ///
    /// Bits 0 and 1 of `mode` select the latest moment, the revision of the segment at `index`, or
    /// its time without or with `--trust-clock`. Bit 2 names its timeline. `base` is 0 or `--base`.
    pub fn verify_and_restore(self, [mode, index, base]: [u8; 3], scratch: &Path) -> bool {
        let (store, scratch) = (Store::in_memory(), Scratch::new(Some(scratch.to_owned())));
        let work = async {
            let header =
                self.write(&store).await?.into_iter().nth(index.into()).unwrap_or_default();
            let survey = survey(&store, None, None, Depth::Contents(&scratch)).await?;
            for format in [Format::Simple, Format::Json] {
                report::print(&survey, format, &mut Vec::new()).expect("a vector grows");
            }
            let request = Request {
                keyspace: &Selector { keyspace: group_of(&header).keyspace, shard: None },
                keyspace_id: None,
                timeline: (mode & 4 != 0).then(|| header.timeline()),
                target: match mode & 3 {
                    0 => Target::Latest,
                    1 => Target::Revision(header.last_revision.max(1)),
                    other => Target::Time { time_us: header.time_us, trusts_clock: other == 3 },
                },
                base: (base != 0).then_some(base.into()),
            };
            let choice = request.choose(&store, &scratch).await?;
            let (series, moment) =
                request.moment_in(&store, &choice.groups[0], choice.timeline).await?;
            let rebuilt = Rebuilt::read(&series, &moment, &scratch).await?;
            if let Target::Revision(revision) = request.target {
                assert_eq!(rebuilt.revision, revision);
            }
            rebuilt.write(&mut |_| Ok(()))?;
            Ok::<_, ArchiveError>(survey.timelines().all(|it| it.defects.is_empty()))
        };
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.expect("a runtime without I/O").block_on(work).unwrap_or(false)
    }

    /// Stores the files with correct sizes and checksums, and returns the headers.
    async fn write(self, store: &Store) -> Result<Vec<Header>, ArchiveError> {
        store.create(MARKER_PATH, Bytes::copy_from_slice(self.marker)).await?;
        let (mut bases, mut file) = (self.bases.into_iter(), Bytes::new());
        let mut headers = Vec::new();
        for (header, body) in self.segments {
            let Ok(mut header) = Header::decode(header) else { continue };
            let group = group_of(&header);
            if let Some(base) = &mut header.base {
                if base.sequence == header.sequence {
                    file = bases.next().unwrap_or_default().into();
                    store
                        .create(&group.base_path(base.replay_from, base.nonce), file.clone())
                        .await?;
                }
                base.size_bytes = file.len() as u64;
                base.sha256 = file.slice(file.len().saturating_sub(CHECKSUM_SIZE_BYTES)..);
            }
            let previous = headers.last().filter(|_| header.chain != header.sequence);
            header.previous_checksum = previous.map_or(0, Header::checksum);
            store.create(&group.segment_path(header.sequence), header.seal(body)).await?;
            headers.push(header);
        }
        Ok(headers)
    }
}

fn group_of(header: &Header) -> Group {
    Group::from_directory_name(&header.group).unwrap_or_else(Group::default_keyspace)
}
