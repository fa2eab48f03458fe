//! Parses `--auth-token`, which selects simple tokens or signed JSON Web Tokens (JWT).
//!
//! Source: etcd's `server/auth/store.go`, `NewTokenProvider`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use jsonwebtoken::{Algorithm, AlgorithmFamily};

use super::duration;
use crate::base::config_error::ConfigError;

/// A signature algorithm for tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignMethod {
    /// One that the jsonwebtoken crate implements.
    Common(Algorithm),
    /// ECDSA with P-521 and SHA-512, which that crate lacks.
    Es512,
}

/// The key files and parameters for signed tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenFiles {
    /// The signature algorithm.
    pub method: SignMethod,
    /// The key that verifies signatures. If absent, it is derived from `private`.
    pub public: Option<PathBuf>,
    /// The key that signs tokens. At least one of the two keys is present.
    pub private: Option<PathBuf>,
    /// How long a token is valid, in seconds.
    pub ttl_s: u64,
}

impl TokenFiles {
    /// Parses the flag's value. Returns `None` for simple tokens.
    pub fn check(text: &str) -> Result<Option<TokenFiles>, ConfigError> {
        // Errors never quote the options, which may hold a key instead of its path.
        let invalid = |reason: &str| Err(ConfigError::Invalid(format!("--auth-token: {reason}")));
        let mut parts = text.split(',');
        let kind = parts.next().unwrap_or_default();
        let mut options = BTreeMap::new();
        for part in parts {
            match part.split_once('=') {
                Some((name, value)) if !value.contains('=') => {
                    if options.insert(name, value).is_some() {
                        return invalid("auth: invalid auth options");
                    }
                }
                _ => return invalid("auth: invalid auth options"),
            }
        }
        match kind {
            "" | "simple" => return Ok(None),
            "jwt" => {}
            _ => return invalid("auth: invalid auth options"),
        }
        let method = options.get("sign-method").and_then(|name| match *name {
            "ES512" => Some(SignMethod::Es512),
            name => name.parse().ok().map(SignMethod::Common),
        });
        let Some(method) = method else {
            return invalid("auth: invalid auth signature method");
        };
        // As in etcd, an empty option counts as absent.
        options.retain(|_, value| !value.is_empty());
        let path = |name: &str| options.get(name).map(PathBuf::from);
        let ttl_us = match options.get("ttl") {
            None => Some(TTL_US_DEFAULT),
            Some(text) => duration::parse_us(text),
        };
        let Some(ttl_us) = ttl_us else { return invalid("ttl must be a duration, such as 5m") };
        let (public, private) = (path("pub-key"), path("priv-key"));
        let is_secret =
            matches!(method, SignMethod::Common(it) if it.family() == AlgorithmFamily::Hmac);
        if private.is_none() && (is_secret || public.is_none()) {
            return invalid("auth: missing key data");
        }
        Ok(Some(TokenFiles { method, public, private, ttl_s: ttl_us / 1_000_000 }))
    }
}

/// etcd's default lifetime of a signed token.
const TTL_US_DEFAULT: u64 = 300_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flag_is_read_as_etcd_reads_it() {
        assert_eq!(TokenFiles::check("simple").unwrap(), None);
        for (flag, part) in [
            ("jwt", "signature method"),
            ("jwt,sign-method=nonsense", "signature method"),
            ("jwt,sign-method=RS256", "missing key data"),
            ("jwt,sign-method=HS256,pub-key=x", "missing key data"),
            ("jwt,sign-method", "invalid auth options"),
            ("jwt,ttl=1s,ttl=2s", "invalid auth options"),
            ("jwt,sign-method=HS256,priv-key=x,ttl=soon", "ttl"),
            ("other", "invalid auth options"),
        ] {
            let error = TokenFiles::check(flag).unwrap_err().to_string();
            assert!(error.contains(part), "{flag}: {error}");
        }
    }
}
