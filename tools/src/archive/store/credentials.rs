//! Reads the `AWS_*` variables by the rules of AWS's own tools.
//!
//! Invariant: if the variables name a source of credentials, that source is used or the command is refused.
//! `object_store` would skip one that it does not know, and act as the machine instead.

use std::collections::BTreeMap;
use std::net::IpAddr;

use api::endpoint::Endpoint;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};

/// The addresses from which ECS and EKS serve a container's credentials without TLS.
const CONTAINER_HOSTS: [&str; 4] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23", "localhost"];

/// Returns a builder with the settings of these variables. An empty variable counts as not set, but an
/// empty URL stays, because it must not select Amazon's.
pub(super) fn builder(
    variables: impl Iterator<Item = (String, String)>,
) -> Result<AmazonS3Builder, String> {
    let variables: BTreeMap<_, _> = variables
        .filter(|(name, value)| {
            name.starts_with("AWS_") && (!value.is_empty() || name.contains("ENDPOINT"))
        })
        .collect();
    check(|name| variables.get(&format!("AWS_{name}")).map(String::as_str))?;
    let key_of = |name: &str| match name {
        "AWS_EC2_METADATA_SERVICE_ENDPOINT" => Some(AmazonS3ConfigKey::MetadataEndpoint),
        _ => name.to_ascii_lowercase().parse().ok(),
    };
    let settings = variables.iter().filter_map(|(name, value)| Some((key_of(name)?, value)));
    Ok(settings
        .fold(AmazonS3Builder::new(), |builder, (key, value)| builder.with_config(key, value)))
}

/// Goes through the sources in AWS's order, and refuses the first that is named if it cannot be used.
fn check<'a>(variable: impl Fn(&str) -> Option<&'a str>) -> Result<(), String> {
    let has = |name: &str| variable(name).is_some();
    let both = |one: &str, other: &str| match has(one) && has(other) {
        true => Ok(()),
        false => Err(format!(
            "the credentials for S3 are incomplete; set both AWS_{one} and AWS_{other}"
        )),
    };
    let remedy = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
    if has("ACCESS_KEY_ID") || has("SECRET_ACCESS_KEY") {
        both("ACCESS_KEY_ID", "SECRET_ACCESS_KEY")
    } else if has("WEB_IDENTITY_TOKEN_FILE") || has("ROLE_ARN") {
        both("WEB_IDENTITY_TOKEN_FILE", "ROLE_ARN")
    } else if let Some(name) =
        ["PROFILE", "SHARED_CREDENTIALS_FILE"].into_iter().find(|name| has(name))
    {
        Err(format!("AWS_{name} is set, but corestone reads no profiles; unset it, or {remedy}"))
    } else if has("CONTAINER_CREDENTIALS_RELATIVE_URI") {
        Ok(())
    } else if let Some(url) = variable("CONTAINER_CREDENTIALS_FULL_URI") {
        let is_local = |host: &str| {
            CONTAINER_HOSTS.contains(&host) || host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
        };
        if !url.parse().is_ok_and(|it: Endpoint| it.uses_tls(false) || is_local(it.host())) {
            return Err("AWS_CONTAINER_CREDENTIALS_FULL_URI would get its token in plain text; give an https URL".to_owned());
        }
        both("CONTAINER_CREDENTIALS_FULL_URI", "CONTAINER_AUTHORIZATION_TOKEN_FILE")
    } else if variable("EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("true")) {
        Err(format!(
            "there are no credentials for S3, and AWS_EC2_METADATA_DISABLED forbids the instance's; {remedy}"
        ))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn builder_of(line: &str) -> Result<AmazonS3Builder, String> {
        let pairs = line.split(' ').filter_map(|pair| pair.split_once('='));
        builder(pairs.map(|(name, value)| (format!("AWS_{name}"), value.to_owned())))
    }

    #[test]
    fn a_named_source_is_never_replaced_by_the_instance() {
        let container = "CONTAINER_AUTHORIZATION_TOKEN_FILE=f CONTAINER_CREDENTIALS_FULL_URI";
        for (line, part) in [
            ("ACCESS_KEY_ID=a SECRET_ACCESS_KEY=", "incomplete"),
            ("ROLE_ARN=r", "AWS_WEB_IDENTITY_TOKEN_FILE"),
            ("PROFILE=backup CONTAINER_CREDENTIALS_RELATIVE_URI=/a", "no profiles"),
            ("CONTAINER_CREDENTIALS_FULL_URI=http://127.0.0.1/a", "TOKEN_FILE"),
            (&format!("{container}=http://a.example/b"), "plain text"),
            ("ACCESS_KEY_ID= EC2_METADATA_DISABLED=True", "no credentials"),
        ] {
            assert!(builder_of(line).unwrap_err().contains(part), "{line}");
        }
        for line in [
            "PROFILE=",
            "ACCESS_KEY_ID=a SECRET_ACCESS_KEY=b PROFILE=backup",
            &format!("{container}=http://[fd00:ec2::23]/v1/credentials"),
            &format!("{container}=https://a.example/b"),
        ] {
            builder_of(line).expect(line);
        }
    }

    #[test]
    fn settings_have_their_usual_names_and_order() {
        use AmazonS3ConfigKey::{MetadataEndpoint, Region, Token};
        let builder =
            builder_of("REGION=a DEFAULT_REGION=b SESSION_TOKEN= EC2_METADATA_SERVICE_ENDPOINT=c");
        let builder = builder.unwrap();
        let values = [Region, Token, MetadataEndpoint].map(|key| builder.get_config_value(&key));
        assert_eq!(values, [Some("a".to_owned()), None, Some("c".to_owned())]);
    }
}
