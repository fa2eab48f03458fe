//! Opens a prefix in an S3 bucket, with the settings of the `AWS_*` environment variables.
//!
//! Invariant: the texts that this module returns contain no credential. A server's error document
//! may quote the access key or the session token, so only its error code is shown.

use std::error::Error;
use std::time::Duration;

use object_store::RetryConfig;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::path::Path;
use object_store::prefix::PrefixStore;

use crate::archive::error::{ArchiveError, failed};

const SECRET_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
/// Their values become part of a request's headers.
const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
/// AWS's own tools obey it, and `object_store` does not.
const METADATA_SWITCH: &str = "AWS_EC2_METADATA_DISABLED";
/// A shorter value is no real credential, and replacing it would garble the text.
const SECRET_SIZE_BYTES_MIN: usize = 6;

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
    // The callers repeat what fails for longer, and report it meanwhile.
    let retry = RetryConfig {
        max_retries: 3,
        retry_timeout: Duration::from_secs(30),
        ..Default::default()
    };
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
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
    let is_disabled = |value: String| value.eq_ignore_ascii_case("true");
    if std::env::var(METADATA_SWITCH).is_ok_and(is_disabled) && uses_instance_metadata(&builder) {
        return Err(refused(&format!(
            "there are no credentials for S3, and {METADATA_SWITCH} forbids the instance's; set \
             AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        )));
    }
    let bucket = builder.build().map_err(|error| failed("cannot use S3", describe(&error)))?;
    Ok(PrefixStore::new(bucket, prefix))
}

/// Whether the instance metadata service is the only source of credentials that is left.
fn uses_instance_metadata(builder: &AmazonS3Builder) -> bool {
    use AmazonS3ConfigKey as Key;
    let sources: [&[Key]; 4] = [
        &[Key::AccessKeyId],
        &[Key::WebIdentityTokenFile, Key::RoleArn],
        &[Key::ContainerCredentialsRelativeUri],
        &[Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile],
    ];
    !sources.iter().any(|keys| keys.iter().all(|key| builder.get_config_value(key).is_some()))
}

/// Describes an error on one line, with its innermost cause.
pub(super) fn describe(error: &object_store::Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn Error), |error| (*error).source());
    let (mut text, cause) = (error.to_string(), causes.last().map(ToString::to_string));
    if let Some(cause) = cause.filter(|cause| !text.contains(cause)) {
        text = format!("{text}: {cause}");
    }
    let secrets = SECRET_VARIABLES.iter().filter_map(|name| std::env::var(name).ok());
    without_secrets(&text, secrets)
}

fn without_secrets(text: &str, secrets: impl Iterator<Item = String>) -> String {
    let (head, document) = text.split_once('<').unwrap_or((text, ""));
    let code = document.split_once("Code>").and_then(|(_, rest)| rest.split_once('<'));
    let text = format!("{head}{}", code.map_or("", |(code, _)| code));
    let secrets = secrets.filter(|secret| SECRET_SIZE_BYTES_MIN <= secret.len());
    let text = secrets.fold(text, |text, secret| text.replace(&secret, "[redacted]"));
    text.replace(char::is_control, " ").trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_document_is_reduced_to_its_code() {
        let text = "403 for key KEY-1234: <?xml?>\n<Error><Code>SignatureDoesNotMatch</Code>\
                    <CanonicalRequest>x-amz-security-token:abc</CanonicalRequest></Error>";
        let shown = without_secrets(text, ["KEY-1234".to_owned()].into_iter());
        assert_eq!(shown, "403 for key [redacted]: SignatureDoesNotMatch");
    }
}
