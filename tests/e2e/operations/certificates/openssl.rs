//! Makes keys and certificates with the `openssl` command, as operators do.

use std::path::PathBuf;
use std::process::Command;

use kit::process::installed;
use kit::skip;
use tempfile::TempDir;

/// A temporary directory in which `openssl` runs.
pub struct Openssl(TempDir);

/// How to make one certificate.
#[derive(Clone, Debug)]
pub struct Recipe {
    /// The subject. By default the common name is the file's name.
    pub subject: Option<&'static str>,
    /// Options for `openssl genpkey`.
    pub key: &'static str,
    /// Lines of an extension file. Without any, the certificate has version 1.
    pub extensions: String,
    /// Further options for `openssl x509`.
    pub options: &'static str,
}

pub const P224: &str = "-algorithm EC -pkeyopt ec_paramgen_curve:P-224";
pub const P256: &str = "-algorithm EC -pkeyopt ec_paramgen_curve:P-256";
pub const P384: &str = "-algorithm EC -pkeyopt ec_paramgen_curve:P-384";
pub const P521: &str = "-algorithm EC -pkeyopt ec_paramgen_curve:P-521";
pub const SECP256K1: &str = "-algorithm EC -pkeyopt ec_paramgen_curve:secp256k1";
pub const RSA: &str = "-algorithm RSA -pkeyopt rsa_keygen_bits:2048";
pub const WEAK_RSA: &str = "-algorithm RSA -pkeyopt rsa_keygen_bits:1024";
pub const ED25519: &str = "-algorithm ED25519";

impl Recipe {
    /// A certificate with exactly these extensions, and the key identifiers that openssl adds.
    pub fn with(extensions: &str) -> Recipe {
        Recipe { subject: None, key: P256, extensions: extensions.to_owned(), options: "" }
    }

    /// A CA with these further extensions.
    pub fn ca(extensions: &str) -> Recipe {
        Recipe::with(&format!("basicConstraints=critical,CA:TRUE\n{extensions}"))
    }

    /// A certificate for 127.0.0.1 with these further extensions.
    pub fn leaf(extensions: &str) -> Recipe {
        Recipe::with(&format!("subjectAltName=IP:127.0.0.1\n{extensions}"))
    }

    pub fn subject(self, subject: &'static str) -> Recipe {
        Recipe { subject: Some(subject), ..self }
    }

    pub fn key(self, key: &'static str) -> Recipe {
        Recipe { key, ..self }
    }

    pub fn options(self, options: &'static str) -> Recipe {
        Recipe { options, ..self }
    }
}

impl Openssl {
    /// `None` if `openssl` is not installed.
    pub fn find() -> Option<Openssl> {
        installed("openssl")?;
        Some(Openssl(TempDir::new().unwrap()))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    /// Replaces a file in one step.
    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path("new"), text).unwrap();
        std::fs::rename(self.path("new"), self.path(name)).unwrap();
    }

    /// Runs `openssl` with arguments that are separated by spaces, and returns its output.
    pub fn run(&self, arguments: &str) -> String {
        let mut command = Command::new("openssl");
        let output =
            command.args(arguments.split_whitespace()).current_dir(&self.0).output().unwrap();
        assert!(
            output.status.success(),
            "{arguments}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).unwrap()
    }

    /// Writes `NAME.pem`, and `NAME.key` unless it exists. The issuer may be `name` itself.
    pub fn issue(&self, name: &str, issuer: &str, recipe: &Recipe) {
        let Recipe { subject, key, extensions, options } = recipe;
        if !self.path(&format!("{name}.key")).exists() {
            self.run(&format!("genpkey {key} -out {name}.key"));
        }
        let subject = subject.map_or(format!("/CN={name}"), str::to_owned);
        let signer = match issuer == name {
            true => format!("-signkey {name}.key"),
            false => format!("-CA {issuer}.pem -CAkey {issuer}.key"),
        };
        self.write("extensions", extensions);
        let extensions = if extensions.is_empty() { "" } else { "-extfile extensions" };
        self.run(&format!("req -new -utf8 -key {name}.key -subj {subject} -out request"));
        self.run(&format!("x509 -req -in request {signer} {extensions} {options} -out {name}.pem"));
        if extensions.is_empty()
            && !self.run(&format!("x509 -in {name}.pem -noout -text")).contains("Version: 1 ")
        {
            skip("openssl cannot write version 1 certificates");
        }
    }
}
