//! Tests the key formats that openssl writes, for TLS and for signed tokens.

use kit::process::{Member, Program, StartError};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::version::{TLS12, TLS13};
use serde_json::json;

use super::handshake::request;
use super::openssl::{ED25519, Openssl, P256, P384, P521, RSA, Recipe, WEAK_RSA};
use super::{CORESTONE, post, programs, unstarted, use_client_tls, use_files};

/// Writes `NAME.key` and a self-signed `NAME.pem` of version 1 for each format. Returns the names.
fn make_keys(files: &Openssl) -> Vec<&'static str> {
    for (name, key) in
        [("p256", P256), ("p384", P384), ("p521", P521), ("rsa", RSA), ("ed25519", ED25519)]
    {
        files.run(&format!("genpkey {key} -out {name}.key"));
    }
    files.run("ecparam -name prime256v1 -genkey -out parameters.key");
    files.run("ec -in p256.key -out sec1.key");
    files.run("ec -in p521.key -out sec1-p521.key");
    files.run("ec -in p384.key -no_public -out bare.key");
    files.run("rsa -in rsa.key -traditional -out pkcs1.key");
    files.write("annotated.key", &files.run("pkey -in p256.key -text").replace('\n', "\r\n"));
    let names = "p256 p384 p521 rsa ed25519 parameters sec1 sec1-p521 bare pkcs1 annotated";
    let mut names: Vec<_> = names.split(' ').collect();
    names.iter().for_each(|name| files.issue(name, name, &Recipe::with("")));
    for (name, from, key) in [
        ("mislabelled", "rsa", files.read("rsa.key").replace("PRIVATE", "RSA PRIVATE")),
        ("combined", "sec1", files.read("sec1.pem") + &files.read("sec1.key")),
    ] {
        files.write(&format!("{name}.key"), &key);
        files.write(&format!("{name}.pem"), &(key + &files.read(&format!("{from}.pem"))));
        names.push(name);
    }
    names
}

#[test]
fn a_member_presents_a_certificate_with_a_key_of_any_format() {
    let Some(files) = Openssl::find() else { return };
    let names = make_keys(&files);
    let install = |name: &str| {
        for kind in ["pem", "key"] {
            files.write(&format!("own.{kind}"), &files.read(&format!("{name}.{kind}")));
        }
    };
    for program in programs() {
        install("p256");
        let mut member = unstarted(&program, &[]);
        use_client_tls(&mut member);
        use_files(&mut member, "", &files.path("own"), "".as_ref());
        member.restart();
        for name in &names {
            install(name);
            let own = CertificateDer::from_pem_file(files.path("own.pem")).unwrap();
            for version in [&TLS12, &TLS13] {
                let presented = request(&member.client_url(), None, version);
                assert!(presented.is_ok_and(|it| it == own), "{program:?} {name} {version:?}");
            }
        }
    }
}

fn start_error(mut member: Member) -> String {
    match member.try_restart() {
        Err(StartError::Exited(log)) => log,
        other => panic!("{other:?} instead of an exit"),
    }
}

#[test]
fn an_unusable_tls_key_is_refused_at_the_start_with_the_reason() {
    let Some(files) = Openssl::find() else { return };
    files.issue("weak", "weak", &Recipe::leaf("").key(WEAK_RSA));
    for name in ["mismatched", "encrypted"] {
        files.issue(name, name, &Recipe::leaf(""));
    }
    files.write("mismatched.key", &files.read("encrypted.key"));
    files.write("encrypted.key", &files.run("pkey -in encrypted.key -aes128 -passout pass:word"));
    for (name, reason) in [
        ("weak", "RSA key has 1024 bits"),
        ("mismatched", "does not match the key in"),
        ("encrypted", "is encrypted"),
    ] {
        let mut member = unstarted(&CORESTONE, &[]);
        use_client_tls(&mut member);
        use_files(&mut member, "", &files.path(name), "".as_ref());
        let log = start_error(member);
        assert!(
            log.contains(&*files.path(name).to_string_lossy()) && log.contains(reason),
            "{log}"
        );
    }
}

/// An unstarted member with signed tokens. An empty file name leaves that option empty.
fn with_tokens(program: &Program, files: &Openssl, [method, private, public]: [&str; 3]) -> Member {
    let [private, public] = [private, public].map(|name| match name {
        "" => String::new(),
        name => files.path(name).display().to_string(),
    });
    let flag = format!("--auth-token=jwt,sign-method={method},priv-key={private},pub-key={public}");
    unstarted(program, &[&flag])
}

fn start_with_root(mut member: Member) -> Member {
    member.restart();
    post(&member, "auth/user/add", "", &json!({"name": "root", "password": "word"}));
    post(&member, "auth/role/add", "", &json!({"name": "root"}));
    post(&member, "auth/user/grant", "", &json!({"user": "root", "role": "root"}));
    post(&member, "auth/enable", "", &json!({}));
    member
}

fn log_in(member: &Member) -> String {
    let response =
        post(member, "auth/authenticate", "", &json!({"name": "root", "password": "word"}));
    response["token"].as_str().unwrap_or_else(|| panic!("{response}")).to_owned()
}

fn accepts(member: &Member, token: &str) -> bool {
    post(member, "kv/range", token, &json!({"key": "YQ=="})).get("header").is_some()
}

#[test]
fn tokens_are_exchanged_with_etcd_for_every_key_format() {
    let Some(files) = Openssl::find() else { return };
    make_keys(&files);
    for name in ["p256", "p521", "rsa", "ed25519"] {
        files.run(&format!("pkey -in {name}.key -pubout -out {name}.pub"));
    }
    files.run("rsa -in rsa.key -RSAPublicKey_out -out pkcs1.pub");
    let check = |program: &Program, keys: [&str; 3]| {
        let member = start_with_root(with_tokens(program, &files, keys));
        let token = log_in(&member);
        assert!(accepts(&member, &token), "{program:?} {keys:?}");
        let (signed, _) = token.rsplit_once('.').unwrap();
        // The first character of a signature is the same for most P-521 signatures.
        let at = signed.len() + 10;
        let other = if &token[at..=at] == "A" { "B" } else { "A" };
        for forged in [format!("{signed}."), format!("{}{other}{}", &token[..at], &token[at + 1..])]
        {
            assert!(!accepts(&member, &forged), "{program:?} {keys:?}");
        }
        (member, token)
    };
    for keys in [
        ["ES256", "sec1.key", "p256.pub"],
        ["ES384", "bare.key", "bare.pem"],
        ["ES512", "sec1-p521.key", "p521.pub"],
        ["RS256", "pkcs1.key", "pkcs1.pub"],
        ["PS512", "rsa.key", "rsa.pem"],
        ["EdDSA", "ed25519.key", "ed25519.pub"],
    ] {
        let started: Vec<_> = programs().iter().map(|program| check(program, keys)).collect();
        for (member, _) in &started {
            assert!(started.iter().all(|(_, token)| accepts(member, token)), "{keys:?}");
        }
        let verifier = start_with_root(with_tokens(&CORESTONE, &files, [keys[0], "", keys[2]]));
        // corestone's tokens name their store, so another corestone cluster refuses them.
        for (program, (_, token)) in programs().iter().zip(&started) {
            let is_etcds = !matches!(program, Program::Corestone(_));
            assert_eq!(accepts(&verifier, token), is_etcds, "{program:?} {keys:?}");
        }
    }
    for keys in [
        ["ES256", "parameters.key", ""],
        ["ES512", "p521.key", ""],
        ["RS384", "mislabelled.key", "rsa.pub"],
        ["PS256", "pkcs1.key", ""],
        ["EdDSA", "ed25519.key", ""],
        ["EdDSA", "ed25519.key", "ed25519.pem"],
    ] {
        check(&CORESTONE, keys);
    }
}

#[test]
fn a_token_key_that_is_weak_or_does_not_fit_is_refused_at_the_start() {
    let Some(files) = Openssl::find() else { return };
    for (name, key) in [("weak", WEAK_RSA), ("p256", P256), ("p521", P521), ("other", P521)] {
        files.issue(name, name, &Recipe::leaf("").key(key));
    }
    for (keys, reason) in [
        (["RS256", "weak.key", ""], "2048 to 8192 bits"),
        (["RS256", "", "weak.pem"], "2048 to 8192 bits"),
        (["ES512", "p256.key", ""], "curve P-521"),
        (["ES256", "", "p521.pem"], "curve P-256"),
        (["EdDSA", "", "p256.pem"], "an Ed25519 key"),
        (["ES512", "p521.key", "other.pem"], "don't match"),
        (["ES512", "p521.pem", ""], "no private key"),
    ] {
        let log = start_error(with_tokens(&CORESTONE, &files, keys));
        assert!(log.contains(reason), "{keys:?}: {log}");
    }
}
