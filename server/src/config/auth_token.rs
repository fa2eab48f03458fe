//! The flag `--auth-token`: simple tokens, or such as members sign (JWT).
//!
//! Source: fact sheet of etcd's command line, section 1.

use std::collections::BTreeMap;
use std::path::PathBuf;

use jsonwebtoken::{Algorithm, AlgorithmFamily};

use super::{ConfigError, duration};

/// Where the keys are, and how they are used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenFiles {
    /// What a signature is made with.
    pub method: Algorithm,
    /// Signatures are checked with it; without it, with what belongs to `private`.
    pub public: Option<PathBuf>,
    /// Signs. One of the two is there.
    pub private: Option<PathBuf>,
    /// For how many seconds a token is good.
    pub ttl_s: u64,
}

impl TokenFiles {
    /// Reads the flag; `None` for the tokens that are not signed.
    pub fn check(text: &str) -> Result<Option<TokenFiles>, ConfigError> {
        // The options are not shown: a key may have been written in place of its path.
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
        let method = options.get("sign-method").and_then(|name| name.parse::<Algorithm>().ok());
        let Some(method) = method else {
            return invalid("auth: invalid auth signature method");
        };
        let path = |name: &str| options.get(name).map(PathBuf::from);
        let ttl_us = match options.get("ttl") {
            None => Some(TTL_US_DEFAULT),
            Some(text) => duration::parse_us(text),
        };
        let Some(ttl_us) = ttl_us else { return invalid("its ttl is no duration") };
        let (public, private) = (path("pub-key"), path("priv-key"));
        let is_secret = method.family() == AlgorithmFamily::Hmac;
        if private.is_none() && (is_secret || public.is_none()) {
            return invalid("auth: missing key data");
        }
        Ok(Some(TokenFiles { method, public, private, ttl_s: ttl_us / 1_000_000 }))
    }
}

/// etcd's.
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
