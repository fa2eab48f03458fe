//! Opens a prefix in an S3 bucket, with the settings of the `AWS_*` environment variables.

use std::time::Duration;

use object_store::RetryConfig;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::path::Path;
use object_store::prefix::PrefixStore;

use super::credentials;
use super::explanation::{SECRET_VARIABLES, describe};
use super::transport::Connector;
use crate::archive::error::{ArchiveError, failed};

/// Their values become part of a request's headers.
const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
/// AWS's own tools obey it, and `object_store` does not. `when_required` is for a server that does not know
/// S3's checksum headers.
const CHECKSUM_SWITCH: &str = "AWS_REQUEST_CHECKSUM_CALCULATION";
/// How long after its start a failed request may be repeated, which it is with the same signature.
const SIGNATURE_LIFE: Duration = Duration::from_secs(15 * 60);

/// Opens `BUCKET/PREFIX`.
pub(super) fn open(location: &str) -> Result<PrefixStore<AmazonS3>, ArchiveError> {
    let refused = |reason: &str| ArchiveError::Refused(reason.to_owned());
    let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    let is_bucket = !bucket.is_empty() && bucket.bytes().all(is_plain);
    let prefix = Path::parse(prefix).ok().filter(|_| is_bucket).ok_or_else(|| {
        refused("an archive in S3 is s3://BUCKET/PREFIX; credentials belong in AWS_* variables")
    })?;
    // `object_store` panics when it cannot make a request of these values.
    for name in SECRET_VARIABLES.into_iter().chain(REGION_VARIABLES) {
        let is_region = REGION_VARIABLES.contains(&name);
        let is_valid = |byte: u8| if is_region { is_plain(byte) } else { !byte.is_ascii_control() };
        if std::env::var(name).is_ok_and(|value| !value.bytes().all(is_valid)) {
            return Err(refused(&format!(
                "{name} contains a line break or another invalid character"
            )));
        }
    }
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let mut builder =
        credentials::builder(variables).map_err(ArchiveError::Refused)?.with_bucket_name(bucket);
    let keys = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint];
    if let Some(endpoint) = keys.iter().find_map(|key| builder.get_config_value(key)) {
        let url = endpoint.parse::<http::Uri>().ok().filter(|_| !endpoint.contains('@'));
        builder = match url.as_ref().and_then(http::Uri::scheme_str) {
            Some("http") => builder.with_allow_http(true),
            Some("https") => builder,
            _ => {
                return Err(refused(
                    "AWS_ENDPOINT_URL must be http://HOST:PORT or https://HOST:PORT",
                ));
            }
        };
    }
    Ok(PrefixStore::new(connect(builder)?, prefix))
}

/// Replaces those of the library's defaults that would rule out a slow link or a kind of bucket.
pub(super) fn connect(mut builder: AmazonS3Builder) -> Result<AmazonS3, ArchiveError> {
    // A bucket with Object Lock refuses an upload without a checksum.
    if builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none()
        && !std::env::var(CHECKSUM_SWITCH).is_ok_and(|it| it.eq_ignore_ascii_case("when_required"))
    {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    // The callers repeat what fails more often, and report it meanwhile.
    let retry = RetryConfig { max_retries: 3, retry_timeout: SIGNATURE_LIFE, ..Default::default() };
    let bucket = builder.with_retry(retry).with_http_connector(Connector).build();
    bucket.map_err(|error| failed("cannot use S3", describe(&error)))
}
