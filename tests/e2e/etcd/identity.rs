//! Tests authentication with TLS client certificates and with signed tokens (JWT).

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use kit::ca::CertificateAuthority;
use kit::fields::number;
use kit::grpc::{Client, Metadata};
use kit::ports::free_port;
use kit::process::{Cluster, Member, Program};
use kit::runtime::block_on;
use rcgen::{ExtendedKeyUsagePurpose, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, SigningKey};
use tempfile::NamedTempFile;
use tonic::Code;

use crate::auth::{enable, login, rpc_as};
use crate::tls::{health, tunnel};

/// A certificate's common name selects the user, and a revoked certificate is refused.
pub fn by_certificate(program: &Program) {
    let ours = CertificateAuthority::new();
    ours.sign("server", ExtendedKeyUsagePurpose::ServerAuth);
    for name in ["root", "ann", "unknown", "thief", "late"] {
        ours.sign(name, ExtendedKeyUsagePurpose::ClientAuth);
    }
    ours.revoke(&["thief"]);
    let port = free_port();
    let mut member = Member::unstarted(program, &["--bcrypt-cost=4", "--client-cert-auth"]);
    let urls = format!("{},https://127.0.0.1:{port}", member.client_url());
    member.add_flag(&format!("--listen-client-urls={urls}"));
    let files = [
        ("cert-file", "server.pem"),
        ("key-file", "server.key"),
        ("trusted-ca-file", "ca.pem"),
        ("client-crl-file", "revoked.der"),
    ];
    for (flag, name) in files {
        member.add_flag(&format!("--{flag}={}", ours.path(name).display()));
    }
    member.restart();
    block_on(async {
        assert!(health(port, &ours.connector(Some("ann"))).await.contains("200 OK"));
        assert_eq!(health(port, &ours.connector(Some("thief"))).await, "");
        // Revocation also applies to a resumed TLS session, whose ticket this connector keeps.
        let late = ours.connector(Some("late"));
        assert!(health(port, &late).await.contains("200 OK"));
        ours.revoke(&["thief", "late"]);
        assert_eq!(health(port, &late).await, "");
        enable(&Client::connect(&member.client_url()).await).await;
        let no_token = Metadata::new();
        let (mine, others) = (r#"key: "a""#, r#"key: "x""#);
        for (name, responses) in [
            ("root", [Code::Ok, Code::Ok]),
            ("ann", [Code::Ok, Code::PermissionDenied]),
            ("unknown", [Code::PermissionDenied, Code::PermissionDenied]),
        ] {
            let connector = ours.connector_for(Some(name), "h2");
            let client = Client::connect(&tunnel(port, connector).await).await;
            for (key, response) in [mine, others].into_iter().zip(responses) {
                assert_eq!(
                    rpc_as(&client, &no_token, "KV.Put", key).await,
                    response,
                    "{name} {key}"
                );
                assert_eq!(
                    rpc_as(&client, &no_token, "KV.Range", key).await,
                    response,
                    "{name} {key}"
                );
            }
            // A token takes precedence over the certificate.
            let root = login(&client, "root", "top").await.unwrap();
            assert_eq!(rpc_as(&client, &root, "KV.Put", others).await, Code::Ok);
        }
        let plain = Client::connect(&member.client_url()).await;
        assert_eq!(rpc_as(&plain, &no_token, "KV.Put", mine).await, Code::InvalidArgument);
    });
}

/// A token signed by one member is valid on all, also after a restart, until the user's password
/// changes.
pub fn by_signed_token(program: &Program) {
    let folder = tempfile::tempdir().unwrap();
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let (public, private) = (folder.path().join("public.pem"), folder.path().join("private.pem"));
    std::fs::write(&public, key.public_key_pem()).unwrap();
    std::fs::write(&private, key.serialize_pem()).unwrap();
    let (public, private) = (public.display(), private.display());
    let tokens =
        format!("--auth-token=jwt,pub-key={public},priv-key={private},sign-method=ES256,ttl=10m");
    let mut cluster = Cluster::start(program, 3, &["--bcrypt-cost=4", &tokens]);
    let (get, put) = (r#"key: "a""#, r#"key: "a" value: "1""#);
    let ann = block_on(async {
        let client = Client::connect(&cluster.client_url(0)).await;
        enable(&client).await;
        let ann = login(&client, "ann", "pw").await.unwrap();
        assert_eq!(ann[0].1.matches('.').count(), 2, "{ann:?}");
        for number in 0..3 {
            let client = Client::connect(&cluster.client_url(number)).await;
            assert_eq!(rpc_as(&client, &ann, "KV.Put", put).await, Code::Ok);
            assert_eq!(rpc_as(&client, &ann, "KV.Range", get).await, Code::Ok);
            let outsider = vec![("token".to_owned(), ann[0].1.replace('.', ".e"))];
            let refused = rpc_as(&client, &outsider, "KV.Range", get).await;
            assert_eq!(refused, Code::Unauthenticated);
        }
        ann
    });
    cluster.member(1).kill();
    cluster.member(1).restart();
    block_on(async {
        let client = Client::connect(&cluster.client_url(1)).await;
        assert_eq!(rpc_as(&client, &ann, "KV.Range", get).await, Code::Ok);
        // corestone keeps accepting the token after unrelated auth changes; etcd requires a new
        // one.
        let root = login(&client, "root", "top").await.unwrap();
        assert_eq!(rpc_as(&client, &root, "Auth.RoleAdd", r#"name: "new""#).await, Code::Ok);
        if let Program::Corestone(_) = program {
            assert_eq!(rpc_as(&client, &ann, "KV.Put", put).await, Code::Ok);
        }
        let change = r#"name: "ann" password: "new""#;
        assert_eq!(rpc_as(&client, &root, "Auth.UserChangePassword", change).await, Code::Ok);
        assert_eq!(rpc_as(&client, &ann, "KV.Put", put).await, Code::InvalidArgument);
    });
}

/// The numbers in the claims of an external signer may have any form, but must be numbers.
pub fn by_external_token(program: &Program) {
    let (key, file) =
        (KeyPair::generate_for(&PKCS_ED25519).unwrap(), NamedTempFile::new().unwrap());
    std::fs::write(&file, key.serialize_pem()).unwrap();
    let tokens = format!("--auth-token=jwt,priv-key={},sign-method=EdDSA", file.path().display());
    let member = Member::start(program, &["--bcrypt-cost=4", &tokens]);
    let is_etcd = matches!(program, Program::Etcd(_));
    block_on(async {
        let client = Client::connect(&member.client_url()).await;
        enable(&client).await;
        let revision = number(&client.rpc("Auth.AuthStatus", "").await.unwrap(), "authRevision");
        for (claims, is_valid) in [
            (r#"{"username":"ann","revision":N}"#, true),
            (r#"{"username":"ann","revision":N.0}"#, true),
            (r#"{"username":"ann","revision":N5e-1,"exp":9e9,"nbf":1.5}"#, true),
            (
                r#"{"username":"ann","revision":N,"nbf":-1,"iat":"x","sub":5,"aud":[1],"iss":{}}"#,
                true,
            ),
            (r#"{"username":"ann","revision":N,"exp":0}"#, is_etcd),
            (r#"{"username":"ann","revision":N,"exp":1}"#, false),
            (r#"{"username":"ann","revision":N,"exp":null}"#, false),
            (r#"{"username":"ann","revision":N,"exp":"9000000000"}"#, false),
            (r#"{"username":"ann","revision":N,"nbf":null}"#, false),
            (r#"{"username":"ann","revision":N,"nbf":false}"#, false),
            (r#"{"username":"ann","revision":N,"nbf":9e9}"#, false),
            (r#"{"username":"ann","revision":"N"}"#, false),
            (r#"{"username":"ann","revision":null}"#, false),
            (r#"{"username":"ann"}"#, false),
            (r#"{"username":5,"revision":N}"#, false),
            (r#"["ann",N,null,null,9e9]"#, false),
        ] {
            let parts = [r#"{"alg":"EdDSA"}"#, &claims.replace('N', &revision.to_string())];
            let signed = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".");
            let signature = BASE64_URL_SAFE_NO_PAD.encode(key.sign(signed.as_bytes()).unwrap());
            let token = vec![("token".to_owned(), format!("{signed}.{signature}"))];
            let code = rpc_as(&client, &token, "KV.Range", r#"key: "a""#).await;
            assert_eq!(code, if is_valid { Code::Ok } else { Code::Unauthenticated }, "{claims}");
        }
    });
}
