//! The writes of `corestone ctl` that the member completes: `add`, `append` and `put --ttl`, alone or in a
//! transaction.

use std::ffi::OsString;
use std::io::{Read, Write};
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStringExt;

use clap::Args;
use corestone_client::{
    Compare, Computed, ExtendedOp, ExtendedResponse, ExtendedTxn, Granted, Response,
    ResponseHeader, ScopedOptions,
};
use serde::Serialize;

use super::printable::Printable;
use super::printer::{Format, Printer};
use super::requests::{OwnedPut, lease_flag, read_value};
use super::store::Store;
use super::{json, simple};
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_ERROR, Failure};

#[derive(Debug, Args)]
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

#[derive(Debug, Args)]
pub(super) struct AppendArguments {
    /// What the new key begins with; in a sharded keyspace it needs a {tag}
    prefix: OsString,
    /// The value; without one, it is read from standard input
    value: Option<OsString>,
    /// Attach the key to this lease (ID in hexadecimal)
    #[arg(long, default_value = "0")]
    lease: String,
}

/// A computed put that owns its key and value.
#[derive(Debug)]
pub(super) enum OwnedComputed {
    Add { key: Vec<u8>, delta: i64, bounds: RangeInclusive<i64> },
    Append { prefix: Vec<u8>, value: Vec<u8>, lease: i64 },
    PutWithTtl { put: OwnedPut, ttl_s: i64 },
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
        }
    }
}

/// Runs one write and prints its result. `if_absent` is for a put.
pub(super) async fn run<W: Write>(
    write: OwnedComputed,
    if_absent: bool,
    options: ScopedOptions,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Single {
        header: json::Header,
        #[serde(flatten)]
        result: JsonComputed,
    }
    let mut txn = ExtendedTxn::new().then(write.request());
    if let (OwnedComputed::PutWithTtl { put, .. }, true) = (&write, if_absent) {
        txn = txn.when(Compare::create_revision(put.request().key).equal(0));
    }
    let Response { header, body } = Store::connect(options).await?.extended_txn(&txn).await?;
    let exists = "the key exists, so nothing was written and no lease was granted";
    let computed = body.computed.first().ok_or_else(|| Failure::new(EXIT_ERROR, exists))?;
    if printer.format() == Format::Json {
        let (header, result) = (json::Header::of(&header), JsonComputed::of(computed));
        return Ok(printer.show_json(&Single { header, result })?);
    }
    show_simple(&header, computed, printer)
}

/// Prints a transaction's response. `are_computed` has an entry for each request of the branch that ran.
pub(super) fn show_txn<W: Write>(
    Response { header, body }: &Response<ExtendedResponse>,
    are_computed: impl Iterator<Item = bool>,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    #[derive(Serialize)]
    struct Extended {
        #[serde(flatten)]
        txn: json::Txn,
        computed: Vec<JsonComputed>,
    }
    if printer.format() == Format::Json {
        let txn = json::Txn::of(json::Header::of(header), &body.txn);
        let computed = body.computed.iter().map(JsonComputed::of).collect();
        return Ok(printer.show_json(&Extended { txn, computed })?);
    }
    printer.show_line(simple::outcome_of(&body.txn))?;
    let mut results = body.computed.iter();
    for (response, is_computed) in body.txn.responses.iter().zip(are_computed) {
        printer.show_line("")?;
        match is_computed.then(|| results.next()).flatten() {
            Some(computed) => show_simple(header, computed, printer)?,
            None => printer.show(header, &Printable::of_op(response))?,
        }
    }
    Ok(())
}

fn show_simple<W: Write>(
    header: &ResponseHeader,
    computed: &Computed,
    printer: &mut Printer<W>,
) -> Result<(), Failure> {
    Ok(match *computed {
        Computed::Sum(sum) => printer.show_line(&sum.to_string()),
        Computed::Key(ref key) => printer.show_line(&printer.style().key_text(key)),
        Computed::Lease { id, ttl_s } => {
            printer.show(header, &Printable::LeaseGrant(Granted { id, ttl_s }))
        }
    }?)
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
