//! The writes of `corestone ctl` that the member completes: `add`, `append`, `claim` and `put --ttl`, alone or in a
//! transaction.

use std::ffi::OsString;
use std::io::Read;
use std::ops::RangeInclusive;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::Args;
use corestone_client::{
    ClaimRequest, Compare, Computed, ExtendedOp, ExtendedResponse, ExtendedTxn, Granted, Response,
    ResponseOp,
};
use serde::Serialize;

use super::invocation::Invocation;
use super::json;
use super::output::{Text, keys, leases};
use super::printer::Format::{Json, Simple};
use super::printer::Output;
use super::requests::{OwnedPut, lease_flag, read_value};
use super::store::Store;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure};

#[derive(Clone, Debug, Args)]
pub(super) struct AddArguments {
    /// The counter, whose value is a decimal number; a key that does not exist counts as 0
    #[arg(value_name = "KEY")]
    counter: OsString,
    /// The number to add, which may be negative
    #[arg(allow_negative_numbers = true)]
    delta: i64,
    /// Fail without a change if the sum would be lower than this
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    min: Option<i64>,
    /// Fail without a change if the sum would be higher than this
    #[arg(long, allow_negative_numbers = true, value_name = "N")]
    max: Option<i64>,
}

#[derive(Clone, Debug, Args)]
pub(super) struct AppendArguments {
    /// What the new key begins with; in a sharded keyspace it needs a {tag}
    prefix: OsString,
    /// The value; without one, it is read from standard input
    value: Option<OsString>,
    /// Attach the key to this lease (ID in hexadecimal)
    #[arg(long, default_value = "0")]
    lease: String,
}

#[derive(Clone, Debug, Args)]
pub(super) struct ClaimArguments {
    /// What the keys of the jobs begin with
    prefix: OsString,
    /// What their marks begin with instead; in a sharded keyspace, both need the same {tag}
    marks: OsString,
    /// The lease of the marks (ID in hexadecimal); the jobs return when it ends
    #[arg(long)]
    lease: String,
    /// The most jobs to take
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=128))]
    limit: u32,
    /// The value of the marks
    #[arg(long, default_value = "")]
    value: OsString,
}

/// A computed put that owns its key and value.
#[derive(Debug)]
pub(super) enum OwnedComputed {
    Add { key: Vec<u8>, delta: i64, bounds: RangeInclusive<i64> },
    Append { prefix: Vec<u8>, value: Vec<u8>, lease: i64 },
    PutWithTtl { put: OwnedPut, ttl_s: i64 },
    Claim { claim: ClaimArguments, lease: i64, start: Vec<u8> },
}

impl OwnedComputed {
    pub(super) fn add(add: AddArguments) -> Result<OwnedComputed, Failure> {
        let bounds = add.min.unwrap_or(i64::MIN)..=add.max.unwrap_or(i64::MAX);
        if bounds.is_empty() {
            return Err(Failure::new(EXIT_BAD_ARGUMENTS, "--min must not be higher than --max"));
        }
        Ok(OwnedComputed::Add { key: add.counter.into_vec(), delta: add.delta, bounds })
    }

    /// If the arguments have no value, reads it from `input`.
    pub(super) fn append(
        append: AppendArguments,
        input: Option<&mut dyn Read>,
    ) -> Result<OwnedComputed, Failure> {
        let lease = lease_flag(&append.lease)?;
        let value = match append.value {
            Some(value) => value.into_vec(),
            None => read_value(input, "in a transaction, append needs a prefix and a value")?,
        };
        Ok(OwnedComputed::Append { prefix: append.prefix.into_vec(), value, lease })
    }

    pub(super) fn claim(claim: ClaimArguments) -> Result<OwnedComputed, Failure> {
        Ok(OwnedComputed::Claim { lease: lease_flag(&claim.lease)?, claim, start: Vec::new() })
    }

    pub(super) fn request(&self) -> ExtendedOp<'_> {
        match self {
            OwnedComputed::Add { key, delta, bounds } => {
                ExtendedOp::add_within(key, *delta, bounds.clone())
            }
            OwnedComputed::Append { prefix, value, lease } => {
                ExtendedOp::append(prefix, value, *lease)
            }
            OwnedComputed::PutWithTtl { put, ttl_s } => {
                ExtendedOp::put_with_ttl(put.request().key, put.request().value, *ttl_s)
            }
            OwnedComputed::Claim { claim, lease, start } => {
                let [prefix, marks, value] =
                    [&claim.prefix, &claim.marks, &claim.value].map(|it| it.as_bytes());
                ExtendedOp::claim(ClaimRequest {
                    prefix,
                    marks,
                    limit: claim.limit,
                    lease: *lease,
                    value,
                    start,
                })
            }
        }
    }
}

pub(super) const RESULT: &Output<Computed> = &[(Simple, show_simple), (Json, show_json)];

/// Runs one write and prints its result. `if_absent` is for a put.
pub(super) async fn run(
    read: impl FnOnce() -> Result<OwnedComputed, Failure>,
    if_absent: bool,
    ctl: &Invocation,
) -> Result<(), Failure> {
    let (options, printer) = ctl.start(RESULT).await?;
    let write = read()?;
    let mut txn = ExtendedTxn::new().then(write.request());
    if let (OwnedComputed::PutWithTtl { put, .. }, true) = (&write, if_absent) {
        txn = txn.when(Compare::create_revision(put.request().key).equal(0));
    }
    let Response { header, body } = Store::connect(options).await?.extended_txn(&txn).await?;
    let exists = "the key exists, so nothing was written and no lease was granted";
    let computed = body.computed.first().ok_or_else(|| Failure::new(EXIT_ERROR, exists))?;
    printer.show_at(header, computed, None)
}

/// Claims until it has a job or has examined all, and prints the jobs as `get` does.
pub(super) async fn claim(claim: ClaimArguments, ctl: &Invocation) -> Result<(), Failure> {
    let (options, printer) = ctl.start(keys::GET).await?;
    let (lease, mut start) = (lease_flag(&claim.lease)?, Vec::new());
    let store = Store::connect(options).await?;
    loop {
        let write = OwnedComputed::Claim { claim: claim.clone(), lease, start };
        let Response { header, mut body } =
            store.extended_txn(&ExtendedTxn::new().then(write.request())).await?;
        match (body.txn.responses.pop(), body.computed.pop()) {
            (Some(ResponseOp::Range(jobs)), Some(Computed::Key(next)))
                if jobs.kvs.is_empty() && jobs.more =>
            {
                start = next
            }
            (Some(ResponseOp::Range(jobs)), _) => return printer.show_at(header, &jobs, None),
            _ => {
                return Err(Failure::new(
                    EXIT_ERROR,
                    "the member's response is not that of a claim",
                ));
            }
        }
    }
}

/// A transaction's response, and whether each request of the branch that ran is a computed one.
pub(super) const TXN: &Output<(ExtendedResponse, Vec<bool>)> = &[
    (Simple, |out, (response, are_computed)| {
        let mut results = response.computed.iter();
        let mut results = are_computed.iter().map(|it| it.then(|| results.next()).flatten());
        keys::simple_txn(out, &response.txn, |out, op| match results.next().flatten() {
            Some(computed) if matches!(op, ResponseOp::Put(_)) => show_simple(out, computed),
            _ => keys::simple_op(out, op),
        });
    }),
    (Json, |out, (response, _)| {
        out.json(&json::Txn::of(json::Header::of(&out.header), &response.txn));
        out.json_member("computed", Vec::from_iter(response.computed.iter().map(JsonComputed::of)));
    }),
];

fn show_simple(out: &mut Text, computed: &Computed) {
    match *computed {
        Computed::Sum(sum) => out.line(sum.to_string()),
        Computed::Key(ref key) => out.line(out.style.key_text(key)),
        Computed::Lease { id, ttl_s } => leases::simple_grant(out, &Granted { id, ttl_s }),
    }
}

fn show_json(out: &mut Text, computed: &Computed) {
    #[derive(Serialize)]
    struct Single {
        header: json::Header,
        #[serde(flatten)]
        result: JsonComputed,
    }
    out.json(&Single { header: json::Header::of(&out.header), result: JsonComputed::of(computed) });
}

/// Its fields have the names of those in the gRPC service.
#[derive(Serialize)]
#[serde(untagged)]
enum JsonComputed {
    Sum {
        value: i64,
    },
    Key {
        key: String,
    },
    Lease {
        lease: i64,
        #[serde(rename = "TTL")]
        ttl_s: i64,
    },
}

impl JsonComputed {
    fn of(computed: &Computed) -> JsonComputed {
        match *computed {
            Computed::Sum(value) => JsonComputed::Sum { value },
            Computed::Key(ref key) => JsonComputed::Key { key: json::base64(key) },
            Computed::Lease { id, ttl_s } => JsonComputed::Lease { lease: id, ttl_s },
        }
    }
}
