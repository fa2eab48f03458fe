//! Signs and verifies JWT auth tokens on a worker thread. One signature costs as much as several
//! hundred puts.
//!
//! The claims are the same as etcd's.
//!
//! Invariants:
//! - A token is accepted only if it was signed with the key and algorithm in `--auth-token`, and
//!   only during its validity period.
//! - No token is issued without a private key.
//!
//! Source: RFC 7519.

use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation};
use serde::{Deserialize, Serialize};
use shard::effect::TokenJob;
use shard::input::TokenOutcome;

use super::thread::Worker;
use crate::config::ConfigError;
use crate::config::auth_token::TokenFiles;
use crate::error::Fault;

/// The keys and settings for signing and verifying tokens.
pub struct TokenKeys {
    method: Algorithm,
    verifying: DecodingKey,
    signing: Option<EncodingKey>,
    ttl_s: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct Claims {
    username: String,
    revision: u64,
    /// The expiry in seconds since the Unix epoch. An externally signed token may have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exp: Option<u64>,
}

/// The claims of a valid token.
#[derive(Debug, PartialEq, Eq)]
struct VerifiedToken {
    /// The authenticated user.
    user: String,
    /// The auth revision at which the token was issued.
    revision: u64,
    /// The remaining lifetime.
    valid_for_s: u64,
}

impl TokenKeys {
    /// Loads the keys and checks that they match.
    ///
    /// # Errors
    /// A key file is unreadable or invalid, or the keys do not match.
    pub fn load(files: &TokenFiles) -> Result<TokenKeys, ConfigError> {
        let signing = files.private.as_ref().map(|path| signing_key(path, files.method));
        let signing = signing.transpose()?;
        let verifying = verifying_key(files, signing.as_ref())?;
        let keys = TokenKeys { method: files.method, verifying, signing, ttl_s: files.ttl_s };
        if keys.signing.is_some() {
            let invalid = |text: &str| ConfigError::Invalid(format!("--auth-token: auth: {text}"));
            // The test token has no expiry, so that a slow start cannot fail the check.
            let claims = Claims { username: String::new(), revision: 0, exp: None };
            let token =
                keys.sign(&claims).ok_or_else(|| invalid("key is invalid for the method"))?;
            if keys.verify(token.as_bytes()).is_none() {
                return Err(invalid("public and private keys don't match"));
            }
        }
        Ok(keys)
    }

    /// Issues a token for `user`. Returns `None` if there is no private key.
    fn issue(&self, user: &str, revision: u64) -> Option<String> {
        // The expiry has a resolution of one second, so a shorter TTL would expire at once.
        let exp = Some(now_s() + self.ttl_s.max(1));
        self.sign(&Claims { username: user.to_owned(), revision, exp })
    }

    fn sign(&self, claims: &Claims) -> Option<String> {
        jsonwebtoken::encode(&Header::new(self.method), claims, self.signing.as_ref()?).ok()
    }

    /// Returns the claims of a token if it is valid.
    fn verify(&self, token: &[u8]) -> Option<VerifiedToken> {
        let mut validation = Validation::new(self.method);
        validation.leeway = 0;
        validation.validate_aud = false;
        validation.validate_nbf = true;
        // As in etcd, an external signer decides whether a token expires.
        validation.required_spec_claims.clear();
        let read = jsonwebtoken::decode::<Claims>(token, &self.verifying, &validation).ok()?;
        let Claims { username, revision, exp } = read.claims;
        let valid_for_s = exp.map_or(u64::MAX, |exp| exp.saturating_sub(now_s()));
        Some(VerifiedToken { user: username, revision, valid_for_s })
    }
}

impl std::fmt::Debug for TokenKeys {
    /// Omits the keys.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TokenKeys({:?})", self.method)
    }
}

fn signing_key(path: &Path, method: Algorithm) -> Result<EncodingKey, ConfigError> {
    let bytes = read("priv-key", path)?;
    let key = match method.family() {
        AlgorithmFamily::Hmac => EncodingKey::from_secret(&bytes),
        AlgorithmFamily::Rsa => EncodingKey::from_rsa_pem(&bytes),
        AlgorithmFamily::Ec => EncodingKey::from_ec_pem(&bytes),
        AlgorithmFamily::Ed => EncodingKey::from_ed_pem(&bytes),
    };
    key.map_err(|error| unusable("priv-key", &error))
}

/// Loads the public key, or derives it from the private key.
fn verifying_key(
    files: &TokenFiles,
    signing: Option<&EncodingKey>,
) -> Result<DecodingKey, ConfigError> {
    let family = files.method.family();
    if let Some(path) = files.public.as_ref().filter(|_| family != AlgorithmFamily::Hmac) {
        let bytes = read("pub-key", path)?;
        let key = match family {
            AlgorithmFamily::Ec => DecodingKey::from_ec_pem(&bytes),
            AlgorithmFamily::Ed => DecodingKey::from_ed_pem(&bytes),
            _ => DecodingKey::from_rsa_pem(&bytes),
        };
        return key.map_err(|error| unusable("pub-key", &error));
    }
    let key = signing.expect("the flag names at least one key");
    let public = Jwk::from_encoding_key(key, files.method);
    let public = public.and_then(|public| DecodingKey::from_jwk(&public));
    public.map_err(|error| unusable("priv-key", &error))
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

fn read(option: &str, path: &Path) -> Result<Vec<u8>, ConfigError> {
    std::fs::read(path).map_err(|error| unusable(option, &error))
}

/// The error names the option but not its value, which may be a key that was pasted instead of a
/// path.
fn unusable(option: &str, reason: &dyn std::fmt::Display) -> ConfigError {
    ConfigError::Invalid(format!(
        "--auth-token: the {option} file cannot be used for tokens: {reason}"
    ))
}

/// Signs and verifies tokens.
#[derive(Debug)]
pub struct TokenWorker(pub Arc<TokenKeys>);

impl Worker for TokenWorker {
    type Job = (u64, TokenJob);
    type Report = (u64, TokenOutcome);
    const NAME: &'static str = "tokens";

    fn work(
        &mut self,
        (number, job): (u64, TokenJob),
    ) -> Result<Option<(u64, TokenOutcome)>, Fault> {
        let outcome = match job {
            TokenJob::Sign { user, revision } => self
                .0
                .issue(&user, revision)
                .map_or(TokenOutcome::NoSigningKey, TokenOutcome::Signed),
            TokenJob::Verify { token } => match self.0.verify(&token) {
                Some(VerifiedToken { user, revision, valid_for_s }) => {
                    let valid_for_us = valid_for_s.saturating_mul(1_000_000);
                    TokenOutcome::Valid { user, revision, valid_for_us }
                }
                None => TokenOutcome::Invalid,
            },
        };
        Ok(Some((number, outcome)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hmac_secret_signs_and_verifies() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        std::fs::write(&path, "0123456789abcdef0123456789abcdef").unwrap();
        let flag = format!("jwt,sign-method=HS256,priv-key={},ttl=2m", path.display());
        let files = TokenFiles::check(&flag).unwrap().unwrap();
        let keys = TokenKeys::load(&files).unwrap();
        let token = keys.issue("ann", 7).unwrap();
        let verified = keys.verify(token.as_bytes()).unwrap();
        assert_eq!((verified.user.as_str(), verified.revision), ("ann", 7));
        assert!((118..=120).contains(&verified.valid_for_s));
        std::fs::write(&path, "another secret, and not a shorter one").unwrap();
        assert_eq!(TokenKeys::load(&files).unwrap().verify(token.as_bytes()), None);
        assert_eq!(keys.verify(b"nonsense"), None);
    }

    #[test]
    fn an_externally_signed_token_is_valid_between_nbf_and_exp() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        let secret = "0123456789abcdef0123456789abcdef";
        std::fs::write(&path, secret).unwrap();
        let flag = format!("jwt,sign-method=HS256,priv-key={}", path.display());
        let keys = TokenKeys::load(&TokenFiles::check(&flag).unwrap().unwrap()).unwrap();
        let read = |times: &str| {
            let claims = format!("{{\"username\":\"ann\",\"revision\":1{times}}}");
            let claims: serde_json::Value = serde_json::from_str(&claims).unwrap();
            let key = EncodingKey::from_secret(secret.as_bytes()).unwrap();
            let token = jsonwebtoken::encode(&Header::new(Algorithm::HS256), &claims, &key);
            keys.verify(token.unwrap().as_bytes()).map(|verified| verified.valid_for_s)
        };
        assert_eq!(read(""), Some(u64::MAX));
        assert_eq!(read(",\"exp\":1000"), None);
        assert_eq!(read(&format!(",\"nbf\":{}", now_s() + 100)), None);
        assert_eq!(read(&format!(",\"nbf\":{}", now_s() - 1)), Some(u64::MAX));
    }

    #[test]
    fn public_and_private_keys_must_match() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let pairs =
            [(); 2].map(|()| rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
        std::fs::write(path("private"), pairs[0].serialize_pem()).unwrap();
        std::fs::write(path("public"), pairs[0].public_key_pem()).unwrap();
        std::fs::write(path("other"), pairs[1].public_key_pem()).unwrap();
        let load = |keys: &[(&str, &str)]| {
            let keys = keys.iter().map(|(flag, name)| format!(",{flag}={}", path(name).display()));
            let flag = format!("jwt,sign-method=ES256{}", keys.collect::<String>());
            let files = TokenFiles::check(&flag).unwrap().unwrap();
            TokenKeys::load(&files).map_err(|error| error.to_string())
        };
        let both = load(&[("pub-key", "public"), ("priv-key", "private")]).unwrap();
        let token = both.issue("ann", 1).unwrap();
        let private_alone = load(&[("priv-key", "private")]).unwrap();
        assert!(private_alone.verify(token.as_bytes()).is_some());
        let public_alone = load(&[("pub-key", "public")]).unwrap();
        assert!(public_alone.verify(token.as_bytes()).is_some());
        assert_eq!(public_alone.issue("ann", 1), None);
        let error = load(&[("pub-key", "other"), ("priv-key", "private")]).unwrap_err();
        assert!(error.contains("don't match"), "{error}");
    }
}
