//! The flags of `corestone backup run`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use api::routing::check_hosts;
use clap::Args;
use corestone_client::Credentials;
use member::remote::grpc_client::Endpoint;

use crate::archive::error::{ArchiveError, failed};
use crate::archive::group::Selector;
use crate::common::security::SecurityArguments;
use crate::common::terminal::warn;

#[derive(Debug, Args)]
pub(in crate::archive) struct RunArguments {
    /// The archive: a directory, or s3://BUCKET/PREFIX with credentials in the AWS_* variables
    #[arg(long, value_name = "ARCHIVE")]
    pub(super) to: String,
    /// Comma-separated client URLs of the members [default: $ETCDCTL_ENDPOINTS, or else
    /// 127.0.0.1:2379]
    #[arg(long, value_delimiter = ',')]
    pub(super) endpoints: Vec<Endpoint>,
    #[command(flatten)]
    pub(super) security: SecurityArguments,
    /// Back up only these keyspaces [default: all]
    #[arg(long, value_delimiter = ',', value_name = "NAME,...", value_parser = keyspace_name)]
    pub(super) keyspace: Vec<String>,
    /// The ports of fixed keyspaces; repeat a name for each member [default: those that the members
    /// advertise]
    #[arg(long, value_delimiter = ',', value_name = "NAME=URL,...", value_parser = named_endpoint)]
    pub(super) keyspace_endpoints: Vec<(String, Endpoint)>,
    /// A file with a line NAME=USER:PASSWORD for each keyspace that does not accept --user
    #[arg(long, value_name = "FILE")]
    pub(super) keyspace_users: Option<PathBuf>,
    /// How far back a restore must be possible; older files are removed
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = period)]
    pub(super) retention: Duration,
    /// How often to save a new base, if anything has changed
    #[arg(long, value_name = "DURATION", default_value = "6h", value_parser = period)]
    pub(super) base_interval: Duration,
    /// The longest time that a change waits to be written, from 10ms to 1m
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = flush_interval)]
    pub(super) flush_interval: Duration,
    /// Serve Prometheus metrics at http://IP:PORT/metrics
    #[arg(long, value_name = "IP:PORT")]
    pub(super) listen_metrics: Option<SocketAddr>,
    /// The lowest level that is logged
    #[arg(long, default_value = "info", value_parser = ["debug", "info", "warn", "error"])]
    pub(super) log_level: String,
    /// The format of the log, which goes to standard error
    #[arg(long, default_value = "json", value_parser = ["json", "console"])]
    pub(super) log_format: String,
}

impl RunArguments {
    /// Chooses the endpoints if no flag names them.
    pub(super) async fn choose_endpoints(&mut self) -> Result<(), ArchiveError> {
        if self.endpoints.is_empty() {
            let chosen = crate::ctl::backup_endpoints(&self.security).await;
            for url in chosen.map_err(|failure| ArchiveError::Refused(failure.message))? {
                let invalid = |error| failed("cannot use ETCDCTL_ENDPOINTS", error);
                self.endpoints.push(url.parse::<Endpoint>().map_err(invalid)?);
            }
        }
        check_hosts(self.endpoints.iter().map(Endpoint::host)).map_err(ArchiveError::Refused)
    }
}

fn period(text: &str) -> Result<Duration, String> {
    let period = member::config::duration::parse(text).ok().filter(|period| !period.is_zero());
    period.ok_or_else(|| "give a positive duration, such as 30s, 1h30m or 7d".to_owned())
}

fn flush_interval(text: &str) -> Result<Duration, String> {
    let range = Duration::from_millis(10)..=Duration::from_secs(60);
    let interval = Some(period(text)?).filter(|interval| range.contains(interval));
    interval.ok_or_else(|| "give a duration from 10ms to 1m".to_owned())
}

fn keyspace_name(text: &str) -> Result<String, &'static str> {
    match text.parse()? {
        Selector { keyspace, shard: None } => Ok(keyspace),
        Selector { .. } => Err("name a whole keyspace, without a shard"),
    }
}

fn named_endpoint(text: &str) -> Result<(String, Endpoint), String> {
    let (name, url) = text.split_once('=').ok_or("give NAME=URL")?;
    Ok((keyspace_name(name)?, url.parse::<Endpoint>().map_err(|error| error.to_string())?))
}

/// Reads the file of `--keyspace-users`. An error never quotes it.
pub(super) fn read_users(path: &Path) -> Result<BTreeMap<String, Credentials>, ArchiveError> {
    let unusable = |cause: String| failed(format_args!("cannot use {}", path.display()), cause);
    let text = member::base::input::read_text(path).map_err(|error| unusable(error.to_string()))?;
    let users = parse_users(&text)
        .map_err(|line| unusable(format!("line {line} is not NAME=USER:PASSWORD")))?;
    for (keyspace, _) in users.iter().filter(|(_, it)| it.password.trim() != it.password) {
        warn(&format!(
            "the password for {keyspace} in --keyspace-users begins or ends with white space, which is part of it"
        ));
    }
    Ok(users)
}

/// The error is the number of an invalid line.
fn parse_users(text: &str) -> Result<BTreeMap<String, Credentials>, usize> {
    let parse = |line: &str| {
        let (keyspace, login) = line.split_once('=')?;
        let (name, password) = login.split_once(':')?;
        let credentials =
            Credentials { name: name.trim().to_owned(), password: password.to_owned() };
        Some((keyspace_name(keyspace.trim()).ok()?, credentials))
    };
    let text = text.replace("\r\n", "\n");
    let lines = text.split(['\r', '\n']).zip(1..);
    let lines = lines.filter(|(line, _)| !line.trim().is_empty() && !line.trim().starts_with('#'));
    lines.map(|(line, number)| parse(line).ok_or(number)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_users_may_have_comments_and_windows_line_ends() {
        let users = parse_users("# users\r\n\r\norders = root:a=b:c\r\n").unwrap();
        let expected = Credentials { name: "root".to_owned(), password: "a=b:c".to_owned() };
        assert_eq!(users, BTreeMap::from([("orders".to_owned(), expected)]));
        assert_eq!(parse_users("# users\rorders=root:a=b:c\r"), Ok(users));
        assert_eq!(parse_users("orders=root:x\nroot:secret\n"), Err(2));
    }
}
