//! Tests that users, roles and tokens work across a cluster and survive a backup. The responses of
//! the individual auth RPCs are tested in `scripts/auth.txt`.

use std::process::Command;

use kit::fields::text;
use kit::grpc::{Client, Metadata, Method};
use kit::process::{Cluster, IoDriver, Member, Program, etcd_binary, etcdutl_binary};
use kit::runtime::block_on;
use tonic::{Code, Status};

use crate::backup::{corestone_snapshot, restore_flags, save, stdout_of};

/// The requests that create the test users and then enable authentication.
const USERS: [(&str, &str); 7] = [
    ("UserAdd", r#"name: "root" password: "top""#),
    ("UserGrantRole", r#"user: "root" role: "root""#),
    ("UserAdd", r#"name: "ann" password: "pw""#),
    ("RoleAdd", r#"name: "r""#),
    ("RoleGrantPermission", r#"name: "r" perm { permType: READWRITE key: "a" range_end: "b" }"#),
    ("UserGrantRole", r#"user: "ann" role: "r""#),
    ("AuthEnable", ""),
];

/// Creates the users root and ann, grants ann the prefix `a`, and enables authentication.
pub async fn enable(client: &Client) {
    for (method, request) in USERS {
        client.rpc(&format!("Auth.{method}"), request).await.unwrap();
    }
}

/// Authenticates, and returns the request metadata that carries the token.
pub async fn login(client: &Client, name: &str, password: &str) -> Result<Metadata, Status> {
    let request = format!("name: {name:?} password: {password:?}");
    let response = client.rpc("Auth.Authenticate", &request).await?;
    Ok(vec![("token".to_owned(), text(&response, "token"))])
}

/// Sends a request with the given credentials and returns its status code.
pub async fn rpc_as(client: &Client, credentials: &Metadata, method: &str, request: &str) -> Code {
    let method = Method::named(method);
    let response = client.call(&method, method.request(request), credentials).await;
    response.err().map_or(Code::Ok, |status| status.code())
}

/// A token issued by one member is valid on the others at once, and so is a change to the user's
/// roles.
pub fn check_cluster() {
    let program = Program::Corestone(IoDriver::Auto);
    let cluster = Cluster::start(&program, 3, &["--bcrypt-cost=4"]);
    block_on(async {
        let mut clients = Vec::new();
        for number in 0..3 {
            clients.push(Client::connect(&cluster.client_url(number)).await);
        }
        enable(&clients[0]).await;
        let root = login(&clients[0], "root", "top").await.unwrap();
        for round in 0..30 {
            let ann = login(&clients[round % 3], "ann", "pw").await.unwrap();
            for client in clients.iter().cycle().skip(round % 3 + 1).take(3) {
                let put = r#"key: "a" value: "1""#;
                assert_eq!(rpc_as(client, &ann, "KV.Put", put).await, Code::Ok);
                assert_eq!(rpc_as(client, &ann, "KV.Range", r#"key: "a""#).await, Code::Ok);
            }
            let revoke = r#"name: "ann" role: "r""#;
            let admin = &clients[(round + 1) % 3];
            assert_eq!(rpc_as(admin, &root, "Auth.UserRevokeRole", revoke).await, Code::Ok);
            for client in &clients {
                let denied = Code::PermissionDenied;
                assert_eq!(rpc_as(client, &ann, "KV.Put", r#"key: "a""#).await, denied);
                assert_eq!(rpc_as(client, &ann, "KV.Range", r#"key: "a""#).await, denied);
            }
            let grant = r#"user: "ann" role: "r""#;
            assert_eq!(rpc_as(admin, &root, "Auth.UserGrantRole", grant).await, Code::Ok);
        }
    });
}

/// A restored member has the same users, passwords and permissions as the source of the backup.
pub fn check_backup(program: &Program) {
    let member = Member::start(program, &["--bcrypt-cost=4"]);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup.db");
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        enable(&client).await;
        let root = login(&client, "root", "top").await.unwrap();
        assert_eq!(rpc_as(&client, &root, "KV.Put", r#"key: "a" value: "1""#).await, Code::Ok);
        std::fs::write(&file, save(&client, &root).await).unwrap();
    });
    let corestone = match program {
        Program::Corestone(_) => program.clone(),
        Program::Etcd(_) => Program::Corestone(IoDriver::Auto),
    };
    let mut restored = Member::unstarted(&corestone, &[]);
    corestone_snapshot(&["restore"], &file, &restore_flags(&restored));
    restored.restart();
    check_restored(&restored);
    let Some(tool) = etcdutl_binary() else { return };
    let etcd = Program::Etcd(etcd_binary().unwrap());
    let mut restored = Member::unstarted(&etcd, &[]);
    let flags = restore_flags(&restored);
    stdout_of(Command::new(tool).args(["snapshot", "restore"]).args(flags).arg(&file));
    restored.restart();
    check_restored(&restored);
}

fn check_restored(member: &Member) {
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        let anonymous = Metadata::new();
        let get = r#"key: "a""#;
        assert_eq!(rpc_as(&client, &anonymous, "KV.Range", get).await, Code::InvalidArgument);
        assert_eq!(login(&client, "ann", "top").await.unwrap_err().code(), Code::InvalidArgument);
        let ann = login(&client, "ann", "pw").await.unwrap();
        assert_eq!(rpc_as(&client, &ann, "KV.Range", get).await, Code::Ok);
        assert_eq!(rpc_as(&client, &ann, "KV.Put", r#"key: "x""#).await, Code::PermissionDenied);
        let root = login(&client, "root", "top").await.unwrap();
        assert_eq!(rpc_as(&client, &root, "KV.Put", r#"key: "x""#).await, Code::Ok);
    });
}
