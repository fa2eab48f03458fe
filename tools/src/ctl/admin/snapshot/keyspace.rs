//! Downloads one keyspace: a single file, or a directory with all its shards at one *cut*.
//!
//! Invariant: a directory is marked as one moment only if the member has confirmed the cut for each shard.

use std::path::Path;

use api::keyspace::DEFAULT_NAME;
use api::routing::split_shard;
use member::base::progress;
use member::remote::cut::{self, Cut, Purpose};
use net::etcd::backup::CHECKSUM_SIZE_BYTES;
use net::etcd::method::Method;
use net::etcd::proto::corestonepb::{HistoryRequest, HistoryResponse};
use net::etcd::proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use tonic::{Code, Status, Streaming};

use super::{failure, unwritable};
use crate::common::failure::Failure;
use crate::common::label::{Label, LabelledFile};
use crate::common::part_file::PartFile;
use crate::common::saved_settings::SavedSettings;
use crate::common::shards::{Manifest, PartDirectory};
use crate::ctl::admin::client::AdminClient;
use crate::ctl::connection::{shards_of, with_keyspace, with_shard};
use crate::ctl::options::CtlOptions;

/// What a backup lacks if it [`Download::may_be_behind`].
pub(super) const NO_QUORUM: &str = "the member has no quorum, so the backup may be behind and lack acknowledged \
    writes; if other members survive, save one from each and keep the highest revision";

/// The keyspace or shard that the options select, at one member. All calls share a connection, because only the
/// member that has made a cut can serve it.
pub(super) struct Selected<'o> {
    options: &'o CtlOptions,
    name: &'o str,
    /// The shard that the options name.
    shard: Option<u16>,
    shards: u16,
    /// It is not logged in.
    member: AdminClient,
    is_operator: bool,
}

/// A verified backup, under its temporary name.
pub(super) struct Download {
    pub file: PartFile,
    pub label: Label,
    /// The member's storage version.
    pub version: String,
    /// The member had no quorum.
    pub may_be_behind: bool,
}

/// A directory that was saved.
pub(super) struct Saved {
    pub version: String,
    /// What it lacks, why, and what to do.
    pub shortfall: Option<String>,
}

/// The downloads of all shards.
struct Downloads {
    version: String,
    /// Why a shard is not of the cut.
    why_separate: Option<String>,
    may_be_behind: bool,
}

/// A backup whose first piece has arrived.
struct Begun {
    first: SnapshotResponse,
    rest: Streaming<SnapshotResponse>,
}

impl<'o> Selected<'o> {
    pub async fn find(options: &'o CtlOptions) -> Result<Selected<'o>, Failure> {
        let given = options.keyspace.as_deref().unwrap_or(DEFAULT_NAME);
        let (name, shard) = split_shard(given).unwrap_or((given, None));
        let member = AdminClient::anonymous(options).await?;
        let operator = member.as_operator(options).await?.map(|(_, shards)| shards);
        let shards = match operator {
            Some(shards) => shards,
            None => {
                let mut whole =
                    with_keyspace(options, options.keyspace.as_ref().map(|_| name.into()));
                // The member's map of the shards needs no login, which another shard might refuse.
                whole.credentials.take_if(|_| shard.is_some());
                shards_of(&whole).await?.len() as u16
            }
        };
        Ok(Selected { options, name, shard, shards, member, is_operator: operator.is_some() })
    }

    pub fn is_several_shards(&self) -> bool {
        self.shard.is_none() && 1 < self.shards
    }

    /// Downloads a selection that has only one file.
    pub async fn download(&self, file: PartFile) -> Result<Download, Failure> {
        let shard = self.shard.unwrap_or(0);
        let mut client = self.client_of(shard).await?;
        // etcd and its proxies do not know this call.
        let history = client.call::<HistoryResponse>(Method::StandbyHistory, HistoryRequest {});
        let store = history.await.map_or(0, |history| history.identity);
        let begun = Begun::request(&client, SnapshotRequest::default()).await?;
        begun.receive(file, Label { shard, shards: self.shards, store }).await
    }

    /// Saves a whole keyspace into a new directory.
    pub async fn save_directory(
        &self,
        path: &Path,
        settings: Option<SavedSettings>,
    ) -> Result<Saved, Failure> {
        let directory = PartDirectory::create(path).map_err(|error| unwritable(path, &error))?;
        let Downloads { version, why_separate, may_be_behind } = match self.shards {
            1 => self.save_shards(&directory, None).await?,
            _ => self.save_at_cut(&directory).await?,
        };
        let (keyspace, shards) = (self.name.to_owned(), self.shards);
        let manifest =
            Manifest { keyspace, shards, is_one_moment: why_separate.is_none(), settings };
        directory.commit(&manifest).map_err(|error| unwritable(path, &error))?;
        let separate = why_separate.map(|why| {
            format!(
                "its {shards} shards are of separate moments, because {why}. It may hold a write to one \
                 shard and lack an earlier one to another; remove the cause, and save again"
            )
        });
        let lacks = separate.into_iter().chain(may_be_behind.then(|| NO_QUORUM.to_owned()));
        Ok(Saved { version, shortfall: lacks.reduce(|a, b| format!("{a}. Also, {b}")) })
    }

    /// Like [`Selected::save_shards`], with a new cut if one is possible.
    async fn save_at_cut(&self, directory: &PartDirectory) -> Result<Downloads, Failure> {
        let client = self.client_of(0).await?;
        match cut::take(client.connection(), Purpose::Backups).await {
            Ok(cut) => tokio::select! {
                saved = self.save_shards(directory, Some(&cut)) => saved,
                never = cut.keep(client.connection()) => match never {},
            },
            Err(status) => {
                let saved = self.save_shards(directory, None).await?;
                Ok(Downloads { why_separate: Some(status.message().to_owned()), ..saved })
            }
        }
    }

    async fn save_shards(
        &self,
        directory: &PartDirectory,
        cut: Option<&Cut>,
    ) -> Result<Downloads, Failure> {
        let (mut version, mut why_separate, mut may_be_behind) = (String::new(), None, false);
        for shard in 0..self.shards {
            let (path, client) = (directory.file_of(shard), self.client_of(shard).await?);
            let unwritable = |error| unwritable(&path, &error);
            let (file, newest) =
                (PartFile::create(&path).map_err(unwritable)?, SnapshotRequest::default());
            let begun = match Begun::request(&client, cut.map_or(newest, Cut::request)).await {
                Err(status) if cut.is_some() && status.code() == Code::NotFound => {
                    Begun::request(&client, newest).await?
                }
                begun => begun?,
            };
            if cut.is_some_and(|cut| cut.id != begun.first.cut) {
                why_separate.get_or_insert(format!(
                    "the member that sent shard {shard} did not have the chosen moment, as behind a proxy that \
                     spreads calls over the members"
                ));
            }
            let download = begun.receive(file, Label::of_shard(shard, self.shards)).await?;
            download.file.commit().map_err(unwritable)?;
            (version, may_be_behind) = (download.version, may_be_behind || download.may_be_behind);
        }
        Ok(Downloads { version, why_separate, may_be_behind })
    }

    /// Logs in just before a shard's turn, because a token may not outlast the earlier downloads.
    async fn client_of(&self, shard: u16) -> Result<AdminClient, Failure> {
        let options = &with_shard(self.options, self.is_several_shards().then_some(shard));
        let operator =
            if self.is_operator { self.member.as_operator(options).await? } else { None };
        match operator {
            Some((client, _)) => Ok(client),
            None => self.member.for_keyspace(options).await,
        }
    }
}

impl Begun {
    async fn request(client: &AdminClient, request: SnapshotRequest) -> Result<Begun, Status> {
        let _waiting = progress::spinner("Waiting for the backup");
        let mut rest = client.stream::<SnapshotResponse>(Method::Snapshot, request).await?;
        Ok(Begun { first: rest.message().await?.unwrap_or_default(), rest })
    }

    async fn receive(self, file: PartFile, label: Label) -> Result<Download, Failure> {
        let (Begun { first, mut rest }, path) = (self, file.destination().to_owned());
        let unwritable = |error| unwritable(&path, &error);
        let rest_bytes = first.remaining_bytes.saturating_add(CHECKSUM_SIZE_BYTES as u64);
        let bar = progress::bytes("Saving", rest_bytes.saturating_add(first.blob.len() as u64));
        let (mut file, mut next) = (LabelledFile::over(file, label), Some(first.blob));
        while let Some(blob) = next {
            file.write_all(&blob).map_err(unwritable)?;
            bar.inc(blob.len() as u64);
            next = rest.message().await?.map(|piece| piece.blob);
        }
        if !file.is_intact() {
            return Err(failure(
                "the backup that the member sent fails its checksum; save it again",
            ));
        }
        let file = file.finish().map_err(unwritable)?;
        Ok(Download { file, label, version: first.version, may_be_behind: first.may_be_behind })
    }
}
