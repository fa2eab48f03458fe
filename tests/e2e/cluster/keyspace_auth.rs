//! Tests authentication in keyspaces that are created at run time: such a keyspace is never open if
//! the cluster is not, and a token gives rights only in the keyspace that issued it.

use kit::fields::text;
use kit::grpc::{Client, Method};
use kit::process::{Cluster, Member};
use kit::runtime::{block_on, with_timeout};
use prost_reflect::DynamicMessage;
use tonic::{Code, Status};

use crate::query::{RETRY, WAIT, ctl, retry_rpc};
use crate::{corestone, run_in_pairs};

/// Sends a request to a keyspace, anonymously if the token is empty.
fn call(
    member: &Member,
    (keyspace, token): (&str, &str),
    name: &str,
    request: &str,
) -> Result<DynamicMessage, Status> {
    let pairs = [("corestone-keyspace", keyspace), ("token", token)].into_iter();
    let pairs = pairs.filter(|(_, value)| !value.is_empty());
    let metadata = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let method = Method::named(name);
    block_on(async {
        let client = Client::lazy(&member.client_url());
        with_timeout(client.call(&method, method.request(request), &metadata)).await
    })
}

/// A serializable read, which gets a response as soon as the member serves the keyspace.
fn read(member: &Member, caller: (&str, &str)) -> Result<DynamicMessage, Status> {
    call(member, caller, "KV.Range", r#"key: "a" serializable: true"#)
}

fn login(member: &Member, keyspace: &str) -> String {
    let request = r#"name: "root" password: "pw""#;
    RETRY.until("a login", || match call(member, (keyspace, ""), "Auth.Authenticate", request) {
        Ok(response) => Ok(text(&response, "token")),
        // The leader of a new keyspace may still move.
        Err(status) if status.code() == Code::Unavailable => Err(status),
        Err(status) => panic!("{status:?}"),
    })
}

fn protected_cluster(size: usize, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(&corestone(), size, &[flags, &["--bcrypt-cost=4"]].concat());
    let url = cluster.client_url(0);
    retry_rpc(&url, "Auth.UserAdd", r#"name: "root" password: "pw""#);
    retry_rpc(&url, "Auth.UserGrantRole", r#"user: "root" role: "root""#);
    retry_rpc(&url, "Auth.AuthEnable", "");
    cluster
}

fn as_root(member: &Member, words: &[&str]) {
    ctl(member).run_words(&[&["--user=root:pw", "keyspace"], words].concat()).succeeds();
}

#[test]
fn the_first_response_of_a_new_keyspace_already_asks_for_a_user() {
    let _guard = run_in_pairs();
    let cluster = protected_cluster(3, &[]);
    let first_response = |member| {
        // A pause could miss a moment at which the keyspace is open.
        WAIT.every_ms(0).until("the keyspace asks for a user", || {
            let refusal = read(member, ("events", "")).expect_err("the keyspace is never open");
            if refusal.message().contains("user name is empty") { Ok(()) } else { Err(refusal) }
        });
    };
    std::thread::scope(|scope| {
        for member in cluster.members() {
            scope.spawn(move || first_response(member));
        }
        as_root(&cluster.members()[0], &["create", "events"]);
    });
    let member = &cluster.members()[1];
    let token = login(member, "events");
    read(member, ("events", &token)).unwrap();
}

fn check_tokens(flags: &[&str]) {
    let _guard = run_in_pairs();
    let cluster = protected_cluster(1, flags);
    let member = &cluster.members()[0];
    let keyspaces = ["default", "one", "two"];
    keyspaces[1..].iter().for_each(|name| as_root(member, &["create", name]));
    let tokens = keyspaces.map(|keyspace| login(member, keyspace));
    for keyspace in keyspaces {
        // A simple token with a log index that lies ahead would be refused only after a timeout.
        (0..20).for_each(|_| drop(login(member, keyspace)));
        for (issuer, token) in keyspaces.iter().zip(&tokens) {
            let refusal = read(member, (keyspace, token)).err().map(|status| status.code());
            let expected = (*issuer != keyspace).then_some(Code::Unauthenticated);
            assert_eq!(refusal, expected, "a token of {issuer} in {keyspace}");
        }
    }
    as_root(member, &["drop", "--yes", "one"]);
    as_root(member, &["create", "one"]);
    (0..20).for_each(|_| drop(login(member, "one")));
    assert_eq!(read(member, ("one", &tokens[1])).unwrap_err().code(), Code::Unauthenticated);
}

#[test]
fn a_simple_token_is_valid_only_in_its_keyspace() {
    check_tokens(&[]);
}

#[test]
fn a_signed_token_is_valid_only_in_its_keyspace() {
    let folder = tempfile::tempdir().unwrap();
    let secret = folder.path().join("secret");
    std::fs::write(&secret, "0123456789abcdef0123456789abcdef").unwrap();
    check_tokens(&[&format!("--auth-token=jwt,sign-method=HS256,priv-key={}", secret.display())]);
}
