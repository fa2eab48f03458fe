//! Loads the keys of `--auth-token`, and makes and checks the signatures of tokens.
//!
//! A private key may be in PKCS#1, PKCS#8 or SEC1 format. A public key may be in PKCS#1 or X.509
//! format, or inside a certificate. The jsonwebtoken crate handles every method except ES512.
//!
//! Invariants:
//! - The method comes from the flag. A token that names another one is refused.
//! - A key that does not fit the method, or an RSA key under 2048 bits, is refused at the start.
//! - An error names the option but not its value, which may be a key pasted instead of a path.
//!
//! Source: RFC 7515 and RFC 7518.

use std::path::Path;

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::{self, RsaParameters};
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, ParsedPublicKey,
    UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation};
use rustls::pki_types::PrivateKeyDer;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::base::config_error::ConfigError;
use crate::config::auth_token::{SignMethod, TokenFiles};
use crate::tls::{pem, public_key_of};

/// A method and its keys. Without a private key it only verifies.
pub(super) struct Signer {
    method: SignMethod,
    private: Option<EncodingKey>,
    public: DecodingKey,
}

/// The kind of key that a method needs.
#[derive(Clone, Copy)]
enum KeyKind {
    Secret,
    Rsa,
    Ecdsa(&'static str, &'static EcdsaSigningAlgorithm, &'static dyn VerificationAlgorithm),
    Ed25519,
}

impl Signer {
    /// Loads the keys and checks that they match.
    ///
    /// # Errors
    /// A key file is unreadable or invalid, or the keys do not match.
    pub fn load(files: &TokenFiles) -> Result<Signer, ConfigError> {
        let kind = KeyKind::of(files.method);
        let pair = read("priv-key", files.private.as_deref(), |file| kind.key_pair(file))?;
        let public = files.public.as_deref().filter(|_| !matches!(kind, KeyKind::Secret));
        let public = read("pub-key", public, |file| kind.public_key(file))?;
        let (private, derived) = pair.unzip();
        let invalid = |text: &str| ConfigError::Invalid(format!("--auth-token: auth: {text}"));
        let public = public.or(derived).ok_or_else(|| invalid("missing key data"))?;
        let signer = Signer { method: files.method, private, public };
        if signer.private.is_some() {
            let token = signer.sign(&json!({}));
            let token = token.ok_or_else(|| invalid("key is invalid for the method"))?;
            if signer.verify::<Value>(token.as_bytes()).is_none() {
                return Err(invalid("public and private keys don't match"));
            }
        }
        Ok(signer)
    }

    /// Returns a token with these claims, or `None` if there is no private key.
    pub fn sign(&self, claims: &impl Serialize) -> Option<String> {
        let key = self.private.as_ref()?;
        let SignMethod::Common(algorithm) = self.method else { return sign_es512(claims, key) };
        jsonwebtoken::encode(&Header::new(algorithm), claims, key).ok()
    }

    /// Returns the claims of a token if its signature is valid. The caller checks its times.
    pub fn verify<T: DeserializeOwned>(&self, token: &[u8]) -> Option<T> {
        let SignMethod::Common(algorithm) = self.method else {
            return verify_es512(token, &self.public);
        };
        let mut validation = Validation::new(algorithm);
        (validation.validate_aud, validation.validate_exp) = (false, false);
        validation.required_spec_claims.clear();
        Some(jsonwebtoken::decode(token, &self.public, &validation).ok()?.claims)
    }
}

impl std::fmt::Debug for Signer {
    /// Omits the keys.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Signer({:?})", self.method)
    }
}

fn sign_es512(claims: &impl Serialize, key: &EncodingKey) -> Option<String> {
    let header = BASE64.encode(r#"{"alg":"ES512","typ":"JWT"}"#);
    let signed = format!("{header}.{}", BASE64.encode(serde_json::to_vec(claims).ok()?));
    let key = EcdsaKeyPair::from_pkcs8(&signature::ECDSA_P521_SHA512_FIXED_SIGNING, key.as_bytes());
    let signature = key.ok()?.sign(&SystemRandom::new(), signed.as_bytes()).ok()?;
    Some(format!("{signed}.{}", BASE64.encode(signature)))
}

fn verify_es512<T: DeserializeOwned>(token: &[u8], key: &DecodingKey) -> Option<T> {
    let (signed, signature) = std::str::from_utf8(token).ok()?.rsplit_once('.')?;
    let key = key.try_get_as_bytes().ok()?;
    let key = UnparsedPublicKey::new(&signature::ECDSA_P521_SHA512_FIXED, key);
    key.verify(signed.as_bytes(), &BASE64.decode(signature).ok()?).ok()?;
    let (header, claims) = signed.split_once('.')?;
    let header: Value = serde_json::from_slice(&BASE64.decode(header).ok()?).ok()?;
    serde_json::from_slice(&BASE64.decode(claims).ok()?).ok().filter(|_| header["alg"] == "ES512")
}

impl KeyKind {
    fn of(method: SignMethod) -> KeyKind {
        use signature::{
            ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED,
            ECDSA_P384_SHA384_FIXED_SIGNING, ECDSA_P521_SHA512_FIXED,
            ECDSA_P521_SHA512_FIXED_SIGNING,
        };
        let SignMethod::Common(algorithm) = method else {
            return Self::Ecdsa(
                "P-521",
                &ECDSA_P521_SHA512_FIXED_SIGNING,
                &ECDSA_P521_SHA512_FIXED,
            );
        };
        match algorithm.family() {
            AlgorithmFamily::Hmac => Self::Secret,
            AlgorithmFamily::Rsa => Self::Rsa,
            AlgorithmFamily::Ec if algorithm == Algorithm::ES256 => {
                Self::Ecdsa("P-256", &ECDSA_P256_SHA256_FIXED_SIGNING, &ECDSA_P256_SHA256_FIXED)
            }
            AlgorithmFamily::Ec => {
                Self::Ecdsa("P-384", &ECDSA_P384_SHA384_FIXED_SIGNING, &ECDSA_P384_SHA384_FIXED)
            }
            AlgorithmFamily::Ed => Self::Ed25519,
        }
    }

    /// Parses a private key file, and derives the public key.
    fn key_pair(self, file: &[u8]) -> Result<(EncodingKey, DecodingKey), String> {
        let pair = match self {
            Self::Secret => {
                EncodingKey::from_secret(file).ok().zip(DecodingKey::from_secret(file).ok())
            }
            Self::Rsa => rsa_pair(&pem::private_key(file)?),
            Self::Ecdsa(_, algorithm, _) => {
                let der = pem::private_key(file)?;
                EcdsaKeyPair::from_private_key_der(algorithm, der.secret_der()).ok().and_then(
                    |key| {
                        let private = EncodingKey::from_ec_der(key.to_pkcs8v1().ok()?.as_ref());
                        Some((private, DecodingKey::from_ec_der(key.public_key().as_ref())))
                    },
                )
            }
            Self::Ed25519 => {
                let der = pem::private_key(file)?;
                Ed25519KeyPair::from_pkcs8(der.secret_der()).ok().map(|key| {
                    let private = EncodingKey::from_ed_der(der.secret_der());
                    (private, DecodingKey::from_ed_der(key.public_key().as_ref()))
                })
            }
        };
        pair.ok_or_else(|| self.mismatch())
    }

    /// Parses a public key file.
    fn public_key(self, file: &[u8]) -> Result<DecodingKey, String> {
        let is_public =
            |label: &str| label.ends_with("PUBLIC KEY") || label.ends_with("CERTIFICATE");
        let section = pem::sections(file)?.into_iter().find(|section| is_public(&section.label));
        let der = section.ok_or("it contains no public key or certificate in PEM format")?.der;
        let der = public_key_of(&der).unwrap_or(der);
        let fits = |algorithm| ParsedPublicKey::new(algorithm, &der).is_ok();
        let key = match self {
            Self::Secret => None,
            Self::Rsa => is_usable_rsa(&der).then(|| DecodingKey::from_rsa_der(&der)),
            Self::Ecdsa(.., algorithm) => fits(algorithm).then(|| DecodingKey::from_ec_der(&der)),
            Self::Ed25519 => fits(&signature::ED25519).then(|| DecodingKey::from_ed_der(&der)),
        };
        key.ok_or_else(|| self.mismatch())
    }

    fn mismatch(self) -> String {
        let needed = match self {
            Self::Secret => "a secret that is not empty".to_owned(),
            Self::Rsa => "an RSA key with two primes and 2048 to 8192 bits".to_owned(),
            Self::Ecdsa(curve, ..) => format!("an ECDSA key on the curve {curve}"),
            Self::Ed25519 => "an Ed25519 key".to_owned(),
        };
        format!("the sign-method needs {needed}")
    }
}

fn rsa_pair(der: &PrivateKeyDer<'_>) -> Option<(EncodingKey, DecodingKey)> {
    let der = der.secret_der();
    let key = rsa::KeyPair::from_der(der).or_else(|_| rsa::KeyPair::from_pkcs8(der)).ok()?;
    // The crate signs with PKCS#1 only, and converts from PKCS#8 only when it reads PEM.
    let pkcs8 = BASE64_STANDARD.encode(key.as_der().ok()?.as_ref());
    let text = format!("-----BEGIN PRIVATE KEY-----\n{pkcs8}\n-----END PRIVATE KEY-----\n");
    let private = EncodingKey::from_rsa_pem(text.as_bytes()).ok()?;
    Some((private, DecodingKey::from_rsa_der(key.public_key().as_ref())))
}

fn is_usable_rsa(der: &[u8]) -> bool {
    let key = rsa::PublicKey::from_der(der).ok();
    let bits = key.and_then(|key| RsaParameters::public_modulus_len(key.as_ref()).ok());
    bits.is_some_and(|bits| (2048..=8192).contains(&bits))
}

fn read<T>(
    option: &str,
    path: Option<&Path>,
    parse: impl FnOnce(&[u8]) -> Result<T, String>,
) -> Result<Option<T>, ConfigError> {
    let Some(path) = path else { return Ok(None) };
    let file = crate::base::input::read_key_file(path).map_err(|error| error.to_string());
    file.and_then(|file| parse(&file)).map(Some).map_err(|reason| {
        let text = format!("--auth-token: the {option} file cannot be used for tokens: {reason}");
        ConfigError::Invalid(text)
    })
}
