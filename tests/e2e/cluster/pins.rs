//! Tests backups that a compaction overtakes: of a shard, from a learner and from a standby.
//! Also tests one that a change of users overtakes.

use kit::backup_file::Backup;
use kit::fields::{number, text, value};
use kit::grpc::{Client, Metadata, Method};
use kit::process::Member;
use kit::runtime::{block_on, with_timeout};
use prost_reflect::DynamicMessage;
use tonic::Status;

use crate::query::{RETRY, ctl, retry_rpc};
use crate::{corestone, run_exclusively, three_members_on_tmpfs};

/// The keys take more than the flow-control window and what a member sends ahead of it.
const KEYS: usize = 10;
const VALUE_BYTES: usize = 500_000;
const ALL: [usize; 3] = [0, 1, 2];

/// One keyspace or shard of one member.
struct Target {
    client: Client,
    metadata: Metadata,
}

impl Target {
    fn new(member: &Member, keyspace: &str) -> Target {
        let metadata = vec![("corestone-keyspace".to_owned(), keyspace.to_owned())];
        Target { client: Client::lazy(&member.client_url()), metadata }
    }

    async fn rpc(&self, name: &str, text: &str) -> Result<DynamicMessage, Status> {
        let method = Method::named(name);
        with_timeout(self.client.call(&method, method.request(text), &self.metadata)).await
    }

    /// Puts the first keys that belong to the shard, and returns the revision.
    async fn fill(&self, value: &str) -> i64 {
        let mut revisions = Vec::new();
        for key in 0..10 * KEYS {
            match self.rpc("KV.Put", &format!(r#"key: "k{key}" value: "{value}""#)).await {
                Ok(put) => revisions.push(number(&put, "header.revision")),
                Err(error) => assert!(error.message().contains("shard"), "{error}"),
            }
            if revisions.len() == KEYS {
                break;
            }
        }
        revisions[KEYS - 1]
    }

    /// Waits until a read of `revision` succeeds, or is refused as compacted.
    async fn wait_for(&self, revision: i64, is_compacted: bool) {
        let range = format!(r#"key: "a" range_end: "b" serializable: true revision: {revision}"#);
        let is_reached = async || match self.rpc("KV.Range", &range).await {
            Ok(_) => !is_compacted,
            Err(error) => is_compacted && error.message().contains("compacted"),
        };
        RETRY.until_async(&range, is_reached).await;
    }

    async fn wait_for_removal(&self) {
        let in_use =
            async || number(&self.rpc("Maintenance.Status", "").await.unwrap(), "dbSizeInUse");
        RETRY.until_async("the removal", async || in_use().await < VALUE_BYTES as i64).await;
    }
}

/// Downloads a backup from `exporter`, while all keys are replaced and compacted through `writer`.
fn overtaken_backup(writer: &Member, exporter: &Member, keyspace: &str) -> Result<(), Status> {
    block_on(async {
        let [writer, reader, exporter] =
            [writer, exporter, exporter].map(|it| Target::new(it, keyspace));
        let old = "o".repeat(VALUE_BYTES);
        let revision = writer.fill(&old).await;
        reader.wait_for(revision, false).await;
        let mut pieces =
            exporter.client.open(&Method::named("Maintenance.Snapshot"), &exporter.metadata);
        pieces.send("").await;
        pieces.half_close();
        let mut next = with_timeout(pieces.receive()).await;

        let compact = format!("revision: {} physical: true", writer.fill("new").await);
        writer.rpc("KV.Compact", &compact).await.unwrap();
        reader.wait_for(revision, true).await;
        // A removal that was not withheld is in the log before these writes.
        reader.wait_for(writer.fill("newer").await, false).await;

        let mut file = Vec::new();
        while let Some(piece) = next {
            file.extend_from_slice(value(&piece?, "blob").as_bytes().unwrap());
            next = with_timeout(pieces.receive()).await;
        }
        let backup = Backup::read(&file).unwrap();
        assert_eq!((backup.revision, backup.kvs.len()), (revision, KEYS));
        assert!(backup.kvs.iter().all(|kv| kv.value == old.as_bytes()));
        reader.wait_for_removal().await;
        Ok(())
    })
}

#[test]
fn a_backup_of_a_shard_or_from_a_learner_outlasts_a_compaction() {
    let _guard = run_exclusively();
    let mut cluster = three_members_on_tmpfs();
    ctl(&cluster.members()[0]).ok("keyspace create orders --shards=2");
    for exporter in cluster.members() {
        overtaken_backup(&cluster.members()[0], exporter, "orders/1").unwrap();
    }

    let candidate = cluster.candidate();
    let add = format!(r#"peerURLs: "{}" isLearner: true"#, candidate.peer_url());
    retry_rpc(&cluster.client_url(0), "Cluster.MemberAdd", &add);
    let learner = cluster.join(&ALL, candidate);
    cluster.member(learner).wait_until_ready().unwrap();
    overtaken_backup(&cluster.members()[0], &cluster.members()[learner], "default").unwrap();
}

#[test]
fn a_backup_from_a_standby_outlasts_its_sources_compaction() {
    let _guard = run_exclusively();
    let source = Member::start(&corestone(), &[]);
    let standby = Member::start(&corestone(), &[&format!("--follow={}", source.client_url())]);
    overtaken_backup(&source, &standby, "default").unwrap();
}

#[test]
fn a_backup_outlasts_its_token_but_not_its_role() {
    let _guard = run_exclusively();
    let member = Member::start(&corestone(), &["--bcrypt-cost=4"]);
    block_on(async {
        let open = Target::new(&member, "default");
        open.fill(&"o".repeat(VALUE_BYTES)).await;
        for name in ["root", "ann", "bob", "eve"] {
            open.rpc("Auth.UserAdd", &format!(r#"name: "{name}" password: "p""#)).await.unwrap();
            open.rpc("Auth.UserGrantRole", &format!(r#"user: "{name}" role: "root""#))
                .await
                .unwrap();
        }
        open.rpc("Auth.AuthEnable", "").await.unwrap();
        let log_in = async |name: &str| {
            let mut target = Target::new(&member, "default");
            let login =
                open.rpc("Auth.Authenticate", &format!(r#"name: "{name}" password: "p""#)).await;
            target.metadata.push(("token".to_owned(), text(&login.unwrap(), "token")));
            target
        };
        let root = log_in("root").await;
        for (name, change, fields, error) in [
            ("ann", "Auth.UserChangePassword", r#"password: "q""#, None),
            (
                "bob",
                "Auth.UserRevokeRole",
                r#"role: "root""#,
                Some("etcdserver: permission denied"),
            ),
            ("eve", "Auth.UserDelete", "", Some("etcdserver: user name not found")),
        ] {
            let user = log_in(name).await;
            let mut pieces =
                user.client.open(&Method::named("Maintenance.Snapshot"), &user.metadata);
            pieces.send("").await;
            pieces.half_close();
            let mut next = with_timeout(pieces.receive()).await;
            assert!(matches!(next, Some(Ok(_))));
            root.rpc(change, &format!(r#"name: "{name}" {fields}"#)).await.unwrap();
            while let Some(Ok(_)) = next {
                next = with_timeout(pieces.receive()).await;
            }
            assert_eq!(next.and_then(Result::err).as_ref().map(Status::message), error);
        }
    });
}
