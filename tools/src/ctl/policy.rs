//! The flags with which `corestone ctl keyspace` sets a keyspace's limits, its state and its need for
//! authentication.

use api::policy::{Limit, PerLimit, TXN_OPS_MAX, TXN_OPS_NAME};
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, ValueEnum};
use net::etcd::proto::corestonepb::configure_request::Switch;
use net::etcd::proto::corestonepb::{ConfigureRequest, LimitSetting};

const LIMITS: &str = "Limits of each shard (0 removes one)";

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("maximum").multiple(true))]
pub(super) struct PolicyArguments {
    /// Reads and new watches per second, at each member
    #[arg(long, group = "maximum", allow_negative_numbers = true, value_name = "N", help_heading = LIMITS)]
    max_reads_per_second: Option<i64>,
    /// Writes per second, at each member
    #[arg(long, group = "maximum", allow_negative_numbers = true, value_name = "N", help_heading = LIMITS)]
    max_writes_per_second: Option<i64>,
    /// Logins per second, at each member
    #[arg(long, group = "maximum", allow_negative_numbers = true, value_name = "N", help_heading = LIMITS)]
    max_logins_per_second: Option<i64>,
    /// Keys; for a user, those that it may write
    #[arg(long, group = "maximum", allow_negative_numbers = true, value_name = "N", help_heading = LIMITS)]
    max_keys: Option<i64>,
    /// Leases; for a user, those that each member has granted it
    #[arg(long, group = "maximum", allow_negative_numbers = true, value_name = "N", help_heading = LIMITS)]
    max_leases: Option<i64>,
    /// Watches at each member
    #[arg(long, group = "maximum", allow_negative_numbers = true, value_name = "N", help_heading = LIMITS)]
    max_watches: Option<i64>,
    /// Connections to each member
    #[arg(long, group = "maximum", allow_negative_numbers = true, value_name = "N", help_heading = LIMITS)]
    max_connections: Option<i64>,
    /// Set these limits for one user instead of the whole keyspace, or with '*' for each user; a
    /// negative value exempts a user from the latter
    #[arg(long, requires = "maximum", value_name = "NAME", help_heading = LIMITS)]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    for_user: Option<String>,
    /// Whether a call beyond a limit is refused or only reported; a new keyspace enforces
    #[arg(long, value_name = "MODE", help_heading = LIMITS)]
    limit_mode: Option<LimitMode>,
    /// The most comparisons in a transaction, and operations in each branch; 0 means the members' setting
    #[arg(long, conflicts_with = "for_user", allow_negative_numbers = true, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(i64).range(0..=i64::from(TXN_OPS_MAX)))]
    max_txn_ops: Option<i64>,
    /// Whether the keyspace takes writes; a new keyspace does
    #[arg(long)]
    state: Option<State>,
    /// Keep the keyspace's administrator from turning authentication off
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub require_auth: Option<bool>,
    /// Let clients without credentials in, although the cluster has authentication on; a keyspace whose root
    /// has its own credentials must then still run `auth disable`
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub open: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum LimitMode {
    Enforce,
    Warn,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum State {
    Serving,
    ReadOnly,
}

impl PolicyArguments {
    /// The request for these flags, without its keyspace. It is the default if none was given.
    pub(super) fn request(&self) -> ConfigureRequest {
        let given: PerLimit<_> = [
            self.max_reads_per_second,
            self.max_writes_per_second,
            self.max_logins_per_second,
            self.max_keys,
            self.max_leases,
            self.max_watches,
            self.max_connections,
        ];
        let setting = |limit: Limit| {
            Some(LimitSetting { limit: limit.name().to_owned(), max: given[limit as usize]? })
        };
        let txn_ops =
            self.max_txn_ops.map(|max| LimitSetting { limit: TXN_OPS_NAME.to_owned(), max });
        let switch = |is_on| {
            i32::from(match is_on {
                None => Switch::Unchanged,
                Some(false) => Switch::Off,
                Some(true) => Switch::On,
            })
        };
        ConfigureRequest {
            limits: Limit::ALL.into_iter().filter_map(setting).chain(txn_ops).collect(),
            user: self.for_user.clone().unwrap_or_default(),
            read_only: switch(self.state.map(|state| state == State::ReadOnly)),
            only_warn: switch(self.limit_mode.map(|mode| mode == LimitMode::Warn)),
            require_auth: switch(self.require_auth),
            open: switch(self.open),
            ..ConfigureRequest::default()
        }
    }
}
