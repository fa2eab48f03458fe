//! The command-line syntax of `corestone ctl`, declared with clap.
//!
//! Doc comments on the fields and variants are the `--help` text. Positional arguments are
//! collected unchecked and validated by each command, so that the errors match etcdctl's.

use std::ffi::OsString;
use std::time::Duration;

use clap::{ArgAction, Args, Parser, Subcommand};
use corestone_client::Cursor;
use member::config::{duration, parse_size};

use super::admin::AdminCommand;
use super::computed::{AddArguments, AppendArguments, ClaimArguments};
use super::concurrency::elect::ElectArguments;
use super::concurrency::fence::FenceCommand;
use super::concurrency::lock::LockArguments;
use super::concurrency::queue::QueueCommand;
use super::keyspace::KeyspaceCommand;
use super::listing::LsArguments;
use super::local::LocalCommand;
use super::program::Program;
use crate::common::security::SecurityArguments;

/// A command-line client with etcdctl's commands, flags and output.
///
/// Each global flag except --keyspace can also be set as a variable, such as ETCDCTL_ENDPOINTS.
#[derive(Debug, Parser)]
#[command(name = "corestone ctl", subcommand_required = true, arg_required_else_help = true)]
#[command(max_term_width = 100, args_override_self = true, next_help_heading = "Global options")]
#[command(infer_subcommands = true)]
pub struct CtlArguments {
    /// The members' client URLs, separated by commas [default: 127.0.0.1:2379]
    #[arg(long, global = true, value_delimiter = ',')]
    pub(super) endpoints: Vec<String>,
    /// Take the endpoints from the DNS SRV records _etcd-client-ssl._tcp.DOMAIN and
    /// _etcd-client._tcp.DOMAIN
    #[arg(long, short = 'd', global = true, value_name = "DOMAIN")]
    #[arg(default_value = "", hide_default_value = true)]
    pub(super) discovery_srv: String,
    /// The suffix of the service's name in those records, as in _etcd-client-NAME._tcp.DOMAIN
    #[arg(long, global = true, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(super) discovery_srv_name: String,
    /// Whether to use discovered endpoints that are outside the domain, or have no TLS; beside a TLS flag,
    /// `corestone ctl` uses none without TLS
    #[arg(long, global = true, value_name = "BOOL", action = ArgAction::Set, value_parser = go_bool)]
    #[arg(num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    pub(super) insecure_discovery: bool,
    /// The keyspace to use, `default`, or NAME/SHARD for one shard [default: $CORESTONE_KEYSPACE, or
    /// else the keyspace of the host name or the port]
    #[arg(long, global = true, value_name = "NAME")]
    pub(super) keyspace: Option<String>,
    /// Output format: simple, json or fields; some commands also have table or protobuf
    #[arg(long, short = 'w', global = true, default_value = "simple")]
    pub(super) write_out: String,
    /// Print keys, values and IDs in hexadecimal
    #[arg(long, global = true)]
    pub(super) hex: bool,
    /// Time limit for one connection attempt
    #[arg(long, global = true, default_value = "2s", value_parser = duration::parse)]
    pub(super) dial_timeout: Duration,
    /// Time limit for a request; a watch, keep-alive, lock or election runs until it is stopped
    /// [default: 5s, and none for defrag and the download of a backup]
    #[arg(long, global = true, value_parser = duration::parse)]
    pub(super) command_timeout: Option<Duration>,
    /// Idle time after which the client pings the server
    #[arg(long, global = true, default_value = "2s", value_parser = duration::parse)]
    pub(super) keepalive_time: Duration,
    /// Time limit for the response to a ping
    #[arg(long, global = true, default_value = "6s", value_parser = duration::parse)]
    pub(super) keepalive_timeout: Duration,
    #[command(flatten)]
    pub(super) security: SecurityArguments,
    /// If false, endpoints without a scheme use TLS even without another TLS flag
    #[arg(long, global = true, value_name = "BOOL", action = ArgAction::Set, value_parser = go_bool)]
    #[arg(num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true")]
    pub(super) insecure_transport: bool,
    /// Send this token instead of logging in
    #[arg(
        long,
        global = true,
        value_name = "TOKEN",
        default_value = "",
        hide_default_value = true
    )]
    pub(super) auth_jwt_token: String,
    /// Refuse to send a larger request, such as 1MiB; 0 leaves the limit to the server
    #[arg(long, global = true, value_name = "SIZE", default_value = "0", value_parser = parse_size)]
    pub(super) max_request_bytes: i64,
    /// Refuse a larger response, such as 100MB; 0 sets no limit
    #[arg(long, global = true, value_name = "SIZE", default_value = "0", value_parser = parse_size)]
    pub(super) max_recv_bytes: i64,
    /// Print the chosen endpoints, user and variables on standard error
    #[arg(long, global = true)]
    pub(super) debug: bool,
    #[command(subcommand)]
    pub(super) command: CtlCommand,
    #[arg(skip)]
    pub(super) program: Program,
    /// The names of the variables that have set a flag.
    #[arg(skip)]
    pub(super) variables: Vec<String>,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum CtlCommand {
    /// Store a value under a key
    Put(PutArguments),
    /// Read a key or a range of keys
    Get(GetArguments),
    /// Delete a key or a range of keys
    Del(DelArguments),
    /// List the keys and folders directly under a prefix
    Ls(LsArguments),
    /// Add a number to a counter, and print the sum
    Add(AddArguments),
    /// Store a value under a new key that sorts after those appended before, and print the key
    Append(AppendArguments),
    /// Take the first keys under a prefix that have no mark, put their marks, and print the keys
    Claim(ClaimArguments),
    /// Run a transaction that is read from standard input
    ///
    /// The input has three sections, each ended by an empty line: comparisons such as mod("key") >
    /// "0", the requests to run if all comparisons hold, and the requests to run otherwise. A
    /// request is a get, put, del, add, append or claim command.
    Txn(TxnArguments),
    /// Print changes to a key or a range of keys as they happen
    Watch(WatchArguments),
    /// Grant, renew, examine and revoke leases
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Discard the history before a revision
    #[command(alias = "compact")]
    Compaction(CompactionArguments),
    /// Print the status of each endpoint (short for `endpoint status`)
    Status,
    /// Check the status, health or hash of individual members
    Endpoint(EndpointArguments),
    /// List and change the members of the cluster
    #[command(subcommand)]
    Member(MemberCommand),
    /// Make another member the leader; --endpoints must include the current leader
    MoveLeader {
        /// ID of the new leader, in hexadecimal
        #[arg(num_args = 0.., value_name = "ID")]
        words: Vec<String>,
    },
    /// Check that all keyspaces are fully replicated, or raise the cluster version
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Create, list, update and drop keyspaces
    #[command(subcommand)]
    Keyspace(Box<KeyspaceCommand>),
    #[command(flatten)]
    Admin(AdminCommand),
    /// Hold a named lock while a program runs, or until this command is stopped
    Lock(LockArguments),
    /// Campaign in a named election and lead until this command is stopped, or observe it
    Elect(ElectArguments),
    /// Add jobs to a work queue, or run a program for each
    #[command(subcommand)]
    Queue(QueueCommand),
    /// Remove the fences with which locks guard writes in other shards
    #[command(subcommand)]
    Fence(FenceCommand),
    #[command(flatten)]
    Local(LocalCommand),
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show whether each keyspace is fully replicated, and which members can be stopped
    ///
    /// The exit status is 0 if every keyspace is current on every member and takes writes. Run this
    /// before you go on to the next member in a rolling restart or a replacement.
    Check(super::admin::check::CheckArguments),
    /// Switch to the newest cluster version once all members support it; this cannot be undone
    ///
    /// From then on, the default keyspace's authentication and its root's current password reach every
    /// keyspace. The command names the keyspaces whose clients that would shut out, and changes nothing until
    /// each has its own root or is in one of the flags.
    Upgrade(super::upgrade::UpgradeArguments),
}

/// `--if-absent` needs these too, because clap does not require a flag that conflicts with a given one.
const NOT_WITH_TTL: [&str; 4] = ["lease", "prev_kv", "ignore_value", "ignore_lease"];

#[derive(Clone, Debug, Args)]
pub(super) struct PutArguments {
    /// The key and its value; without a value, it is read from standard input
    #[arg(num_args = 0.., value_name = "KEY VALUE")]
    pub(super) words: Vec<OsString>,
    /// Attach the key to this lease (ID in hexadecimal)
    #[arg(long, default_value = "0")]
    pub(super) lease: String,
    /// Also print the key-value pair that the put replaces
    #[arg(long)]
    pub(super) prev_kv: bool,
    /// Keep the key's current value
    #[arg(long)]
    pub(super) ignore_value: bool,
    /// Keep the key's current lease
    #[arg(long)]
    pub(super) ignore_lease: bool,
    /// Attach the key to a new lease with this time to live, and print the lease
    #[arg(long, value_name = "SECONDS", value_parser = positive_seconds)]
    #[arg(conflicts_with_all = NOT_WITH_TTL)]
    pub(super) ttl: Option<i64>,
    /// With --ttl, fail without a change if the key exists
    #[arg(long, requires = "ttl", conflicts_with_all = NOT_WITH_TTL)]
    pub(super) if_absent: bool,
}

#[derive(Clone, Debug, Args)]
pub(super) struct GetArguments {
    /// The key, or the first key and the exclusive end of a range
    #[arg(num_args = 0.., value_name = "KEY RANGE_END")]
    pub(super) words: Vec<OsString>,
    /// Read consistency: l (linearizable) or s (serializable, which may be stale)
    #[arg(long, default_value = "l")]
    pub(super) consistency: String,
    /// Sort direction: ASCEND or DESCEND
    #[arg(long, default_value = "")]
    pub(super) order: String,
    /// Field to sort by: KEY, VALUE, VERSION, CREATE or MODIFY
    #[arg(long, default_value = "")]
    pub(super) sort_by: String,
    /// Return at most this many keys; 0 means no limit
    #[arg(long, default_value_t = 0)]
    pub(super) limit: i64,
    /// Read all keys that begin with KEY
    #[arg(long)]
    pub(super) prefix: bool,
    /// Read all keys from KEY onward, in byte order
    #[arg(long)]
    pub(super) from_key: bool,
    /// Read as of this revision; 0 means the newest
    #[arg(long, default_value_t = 0)]
    pub(super) rev: i64,
    /// Read a sharded keyspace as of this cursor, which has one revision per shard
    #[arg(long, conflicts_with = "rev")]
    pub(super) cursor: Option<Cursor>,
    /// Leave out the values
    #[arg(long)]
    pub(super) keys_only: bool,
    /// Print only the number of keys; requires --write-out=fields
    #[arg(long)]
    pub(super) count_only: bool,
    /// Leave out the keys; requires --write-out=simple
    #[arg(long)]
    pub(super) print_value_only: bool,
    /// Describe each value instead of printing it: a Kubernetes object's kind, namespace, name, labels
    /// and owners, or else the value's type
    #[arg(long)]
    pub(super) summary: bool,
    /// Skip keys created before this revision
    #[arg(long, default_value_t = 0)]
    pub(super) min_create_rev: i64,
    /// Skip keys created after this revision; 0 means no limit
    #[arg(long, default_value_t = 0)]
    pub(super) max_create_rev: i64,
    /// Skip keys last modified before this revision
    #[arg(long, default_value_t = 0)]
    pub(super) min_mod_rev: i64,
    /// Skip keys last modified after this revision; 0 means no limit
    #[arg(long, default_value_t = 0)]
    pub(super) max_mod_rev: i64,
    /// Read a range of any size in pieces; the simple format prints each as it arrives
    #[arg(long)]
    pub(super) stream: bool,
}

#[derive(Clone, Debug, Args)]
pub(super) struct DelArguments {
    /// The key, or the first key and the exclusive end of a range
    #[arg(num_args = 0.., value_name = "KEY RANGE_END")]
    pub(super) words: Vec<OsString>,
    /// Delete all keys that begin with KEY
    #[arg(long)]
    pub(super) prefix: bool,
    /// Delete all keys from KEY onward, in byte order
    #[arg(long)]
    pub(super) from_key: bool,
    /// Confirm that a range is meant; requires RANGE_END
    #[arg(long)]
    pub(super) range: bool,
    /// Also print the deleted key-value pairs
    #[arg(long)]
    pub(super) prev_kv: bool,
}

#[derive(Clone, Debug, Args)]
pub(super) struct TxnArguments {
    /// Prompt for each section of the transaction
    #[arg(long, short = 'i')]
    pub(super) interactive: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Args)]
pub(super) struct WatchArguments {
    /// The key, or the first key and the exclusive end of a range
    #[arg(num_args = 0.., value_name = "KEY RANGE_END")]
    pub(super) words: Vec<OsString>,
    /// Read lines from standard input: `watch` with its arguments, or `progress`
    #[arg(long, short = 'i')]
    pub(super) interactive: bool,
    /// Watch all keys that begin with KEY
    #[arg(long)]
    pub(super) prefix: bool,
    /// Start at this revision; 0 means the next change
    #[arg(long, default_value_t = 0)]
    pub(super) rev: i64,
    /// In a sharded keyspace, start after this cursor, which has one revision per shard
    #[arg(long, conflicts_with = "rev")]
    pub(super) cursor: Option<Cursor>,
    /// Also print each key's previous key-value pair
    #[arg(long)]
    pub(super) prev_kv: bool,
    /// Print the current revision periodically while there are no events
    #[arg(long)]
    pub(super) progress_notify: bool,
    /// A command to run for each event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE,
    /// ETCD_WATCH_KEY and ETCD_WATCH_VALUE set, and in a sharded keyspace CORESTONE_WATCH_CURSOR
    #[arg(last = true, value_name = "COMMAND")]
    pub(super) exec: Vec<OsString>,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum LeaseCommand {
    /// Create a lease and print its ID
    Grant {
        /// Time to live, in seconds
        #[arg(num_args = 0.., value_name = "TTL")]
        words: Vec<String>,
    },
    /// End a lease and delete its keys
    Revoke {
        /// Lease ID, in hexadecimal
        #[arg(num_args = 0.., value_name = "ID")]
        words: Vec<String>,
    },
    /// Print a lease's granted and remaining time to live
    Timetolive {
        /// Lease ID, in hexadecimal
        #[arg(num_args = 0.., value_name = "ID")]
        words: Vec<String>,
        /// Also list the keys attached to the lease
        #[arg(long)]
        keys: bool,
    },
    /// Renew a lease repeatedly, until this command is stopped
    KeepAlive {
        /// Lease ID, in hexadecimal
        #[arg(num_args = 0.., value_name = "ID")]
        words: Vec<String>,
        /// Renew once and exit
        #[arg(long)]
        once: bool,
    },
    /// Print the IDs of all leases
    List,
}

#[derive(Clone, Debug, Args)]
pub(super) struct CompactionArguments {
    /// The oldest revision to keep, or `current`; for a sharded keyspace, a cursor or `current`
    #[arg(num_args = 0.., value_name = "REVISION")]
    pub(super) words: Vec<String>,
    /// Wait until the old revisions have been removed from the store
    #[arg(long)]
    pub(super) physical: bool,
}

#[derive(Clone, Debug, Args)]
pub(super) struct EndpointArguments {
    /// Query every member of the cluster instead of only --endpoints
    #[arg(long, global = true)]
    pub(super) cluster: bool,
    #[command(subcommand)]
    pub(super) command: EndpointCommand,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Subcommand)]
pub(super) enum EndpointCommand {
    /// Print each endpoint's version, store size and Raft state
    Status,
    /// Check that each endpoint can serve a linearizable read, and has no alarm
    Health,
    /// Print a hash of each endpoint's keys and their history
    Hashkv {
        /// The last revision to include; 0 means the newest
        #[arg(long, default_value_t = 0)]
        rev: i64,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum MemberCommand {
    /// Print each member's ID, name and URLs
    List {
        /// Read consistency: l (linearizable) or s (serializable, which may be stale)
        #[arg(long, default_value = "l")]
        consistency: String,
    },
    /// Add a member and print the environment variables to start it with
    ///
    /// It is a learner until it has caught up, and the cluster then promotes it. Under the name etcdctl, it
    /// votes at once.
    Add {
        /// The new member's name
        #[arg(num_args = 0.., value_name = "NAME")]
        words: Vec<String>,
        /// The new member's peer URLs, separated by commas
        #[arg(long, default_value = "")]
        peer_urls: String,
        /// Keep it a learner, which does not vote, until `member promote`
        #[arg(long)]
        learner: bool,
    },
    /// Remove a member permanently
    Remove {
        /// Member ID, in hexadecimal
        #[arg(num_args = 0.., value_name = "ID")]
        words: Vec<String>,
    },
    /// Change a member's peer URLs
    Update {
        /// Member ID, in hexadecimal
        #[arg(num_args = 0.., value_name = "ID")]
        words: Vec<String>,
        /// The member's new peer URLs, separated by commas
        #[arg(long, default_value = "")]
        peer_urls: String,
    },
    /// Turn a learner into a voting member
    Promote {
        /// Member ID, in hexadecimal
        #[arg(num_args = 0.., value_name = "ID")]
        words: Vec<String>,
    },
}

/// One request in a transaction's text. It has the same syntax as the command line.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
pub(super) struct TxnLine {
    #[command(subcommand)]
    pub(super) op: TxnOp,
}

#[derive(Clone, Debug, Subcommand)]
pub(super) enum TxnOp {
    Put(PutArguments),
    Get(GetArguments),
    Del(DelArguments),
    Add(AddArguments),
    Append(AppendArguments),
    Claim(ClaimArguments),
}

/// Parses a Boolean in one of Go's spellings.
pub(super) fn go_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

/// Parses a time to live.
pub(super) fn seconds(text: &str) -> Result<i64, &'static str> {
    text.parse().map_err(|_| "give a number of seconds without a unit, such as 60 for a minute")
}

/// Like [`seconds`], for a flag that needs at least 1.
pub(super) fn positive_seconds(text: &str) -> Result<i64, &'static str> {
    Some(seconds(text)?).filter(|it| 1 <= *it).ok_or("give at least 1 second")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_stand_before_and_behind_the_command() {
        let words =
            ["ctl", "--endpoints=a:1,b:2", "get", "k", "--prefix", "-w", "json", "--limit=3"];
        let arguments = CtlArguments::try_parse_from(words).unwrap();
        assert_eq!(arguments.endpoints, ["a:1", "b:2"]);
        assert_eq!(arguments.write_out, "json");
        let CtlCommand::Get(get) = arguments.command else { panic!("a get") };
        assert!(get.prefix && get.limit == 3 && get.words == ["k"]);

        let words = ["ctl", "watch", "k", "l", "--rev", "3", "--", "sh", "-c", "env"];
        let arguments = CtlArguments::try_parse_from(words).unwrap();
        let CtlCommand::Watch(watch) = arguments.command else { panic!("a watch") };
        assert_eq!((watch.words.len(), watch.rev, watch.exec.len()), (2, 3, 3));
        assert!(arguments.endpoints.is_empty());
        assert_eq!(arguments.command_timeout, None);
    }
}
