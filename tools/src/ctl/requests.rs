//! Builds put, range and delete requests from `corestone ctl` arguments, with etcdctl's checks and
//! error texts. The arguments come from the command line, or from one operation in the input of the
//! `txn` command.

use std::ffi::OsString;
use std::io::Read;
use std::os::unix::ffi::OsStringExt;

use corestone_client::{
    DeleteRangeRequest, PutRequest, RangeRequest, SortOrder, SortTarget, prefix_end,
};

use super::arguments::{DelArguments, GetArguments, PutArguments};
use super::program::Program;
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_BAD_FEATURE, Failure};

/// A put request that owns its key and value.
#[derive(Debug)]
pub(super) struct OwnedPut {
    key: Vec<u8>,
    value: Vec<u8>,
    lease: i64,
    prev_kv: bool,
    ignore_value: bool,
    ignore_lease: bool,
}

impl OwnedPut {
    /// Builds the request. If the arguments have no value, reads it from `input`.
    pub(super) fn from_arguments(
        put: PutArguments,
        input: Option<&mut dyn Read>,
        program: Program,
    ) -> Result<OwnedPut, Failure> {
        let surplus =
            "put takes a key and one value, so nothing was stored; quote a value with spaces";
        program.refuse_slip(2 < put.words.len(), surplus)?;
        let needs = "put command needs 1 argument and input from stdin or 2 arguments";
        let lease = lease_flag(&put.lease)?;
        let mut words = put.words.into_iter().map(OsString::into_vec);
        let key = words.next().ok_or_else(|| Failure::new(EXIT_BAD_ARGUMENTS, needs))?;
        let value = match words.next() {
            Some(_) if put.ignore_value => {
                let message = "put command needs only 1 argument when 'ignore-value' is set";
                return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
            }
            Some(value) => value,
            None if put.ignore_value => Vec::new(),
            None => read_value(input, needs)?,
        };
        Ok(OwnedPut {
            key,
            value,
            lease,
            prev_kv: put.prev_kv,
            ignore_value: put.ignore_value,
            ignore_lease: put.ignore_lease,
        })
    }

    pub(super) fn request(&self) -> PutRequest<'_> {
        PutRequest {
            key: &self.key,
            value: &self.value,
            lease: self.lease,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        }
    }
}

/// A range request that owns its keys.
#[derive(Debug)]
pub(super) struct OwnedRange {
    key: Vec<u8>,
    range_end: Vec<u8>,
    sort_order: SortOrder,
    sort_target: SortTarget,
    serializable: bool,
    get: GetArguments,
}

impl OwnedRange {
    pub(super) fn from_arguments(mut get: GetArguments) -> Result<OwnedRange, Failure> {
        let bad_feature = |message: String| Failure::new(EXIT_BAD_FEATURE, message);
        if get.cursor.is_some() {
            return Err(bad_feature("a transaction cannot use --cursor; use --rev".to_owned()));
        }
        if get.summary {
            return Err(bad_feature("a transaction cannot use --summary; use get".to_owned()));
        }
        let words = std::mem::take(&mut get.words);
        let needs = "get command needs one argument as key and an optional argument as range_end";
        let (key, range_end) = key_range(words, get.prefix, get.from_key, needs)?;
        let serializable = is_serializable(&get.consistency)?;
        let sort_order = match &get.order.to_uppercase()[..] {
            "" => SortOrder::None,
            "ASCEND" => SortOrder::Ascend,
            "DESCEND" => SortOrder::Descend,
            _ => return Err(bad_feature(format!("bad sort order {}", get.order))),
        };
        let sort_target = match &get.sort_by.to_uppercase()[..] {
            "" | "KEY" => SortTarget::Key,
            "CREATE" => SortTarget::Create,
            "MODIFY" => SortTarget::Mod,
            "VALUE" => SortTarget::Value,
            "VERSION" => SortTarget::Version,
            _ => return Err(bad_feature(format!("bad sort target {}", get.sort_by))),
        };
        Ok(OwnedRange { key, range_end, sort_order, sort_target, serializable, get })
    }

    pub(super) fn request(&self) -> RangeRequest<'_> {
        RangeRequest {
            key: &self.key,
            range_end: &self.range_end,
            limit: self.get.limit,
            revision: self.get.rev,
            sort_order: self.sort_order,
            sort_target: self.sort_target,
            serializable: self.serializable,
            keys_only: self.get.keys_only,
            count_only: self.get.count_only,
            min_mod_revision: self.get.min_mod_rev,
            max_mod_revision: self.get.max_mod_rev,
            min_create_revision: self.get.min_create_rev,
            max_create_revision: self.get.max_create_rev,
        }
    }
}

/// Refuses the contradictory flags that etcdctl refuses, and that `corestone ctl` has always accepted.
pub(super) fn check_like_etcdctl(get: &GetArguments) -> Result<(), Failure> {
    if get.keys_only && get.count_only {
        let message = "`--keys-only` and `--count-only` cannot be set at the same time, choose one";
        return Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
    }
    for (kind, min, max) in [
        ("Create", get.min_create_rev, get.max_create_rev),
        ("Mod", get.min_mod_rev, get.max_mod_rev),
    ] {
        if 0 < max && max < min {
            let message = format!("getMin{kind}Rev(={min}) > getMax{kind}Rev(={max})");
            return Err(Failure::new(EXIT_BAD_FEATURE, message));
        }
    }
    Ok(())
}

/// A delete request that owns its keys.
#[derive(Debug)]
pub(super) struct OwnedDelete {
    key: Vec<u8>,
    range_end: Vec<u8>,
    prev_kv: bool,
}

impl OwnedDelete {
    pub(super) fn from_arguments(del: DelArguments) -> Result<OwnedDelete, Failure> {
        let needs = "del command needs one argument as key and an optional argument as range_end";
        if del.range && del.words.len() < 2 {
            return Err(Failure::new(EXIT_BAD_ARGUMENTS, needs));
        }
        let (key, range_end) = key_range(del.words, del.prefix, del.from_key, needs)?;
        Ok(OwnedDelete { key, range_end, prev_kv: del.prev_kv })
    }

    pub(super) fn request(&self) -> DeleteRangeRequest<'_> {
        DeleteRangeRequest { key: &self.key, range_end: &self.range_end, prev_kv: self.prev_kv }
    }
}

/// Returns the key and range end that the positional arguments, `--prefix` and `--from-key`
/// describe. `needs` is the error text for a wrong number of arguments.
pub(super) fn key_range(
    words: Vec<OsString>,
    prefix: bool,
    from_key: bool,
    needs: &str,
) -> Result<(Vec<u8>, Vec<u8>), Failure> {
    let bad = |message: &str| Err(Failure::new(EXIT_BAD_ARGUMENTS, message));
    if prefix && from_key {
        return bad("`--prefix` and `--from-key` cannot be set at the same time, choose one");
    }
    let mut words = words.into_iter().map(OsString::into_vec);
    let (key, range_end) = match (words.next(), words.next(), words.next()) {
        (Some(key), range_end, None) => (key, range_end),
        _ => return bad(needs),
    };
    match range_end {
        Some(_) if prefix || from_key => bad(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        ),
        Some(range_end) => Ok((key, range_end)),
        // The empty key is invalid, so use the range that means all keys.
        None if (prefix || from_key) && key.is_empty() => Ok((vec![0], vec![0])),
        None if prefix => {
            let end = prefix_end(&key);
            Ok((key, end))
        }
        None if from_key => Ok((key, vec![0])),
        None => Ok((key, Vec::new())),
    }
}

/// No member of corestone accepts over 16 MiB, but one of etcd can be set to.
const VALUE_SIZE_MIB_MAX: u64 = 64;

/// Reads a value that the arguments lack. `needs` is the error text if there is no input.
pub(super) fn read_value(input: Option<&mut dyn Read>, needs: &str) -> Result<Vec<u8>, Failure> {
    let input = input.ok_or_else(|| Failure::new(EXIT_BAD_ARGUMENTS, needs))?;
    member::base::input::read_all(input, VALUE_SIZE_MIB_MAX).map_err(|error| {
        Failure::from(error).reworded(|why| format!("cannot take the value from the input: {why}"))
    })
}

/// Parses the value of `--consistency`.
pub(super) fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "l" => Ok(false),
        "s" => Ok(true),
        other => Err(Failure::new(EXIT_BAD_FEATURE, format!("unknown consistency flag {other:?}"))),
    }
}

/// Parses the value of `--lease`.
pub(super) fn lease_flag(text: &str) -> Result<i64, Failure> {
    parse_lease_id(text).map_err(|why| {
        Failure::new(EXIT_BAD_ARGUMENTS, format!("bad lease ID ({why}), expecting ID in Hex"))
    })
}

/// Parses a lease ID in hexadecimal, the form in which it is printed.
pub(super) fn parse_lease_id(text: &str) -> Result<i64, String> {
    i64::from_str_radix(text, 16).map_err(|_not_hex| format!("parsing {text:?}: invalid syntax"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::ctl::arguments::{CtlArguments, CtlCommand};

    fn range(words: &[&str]) -> Result<OwnedRange, u8> {
        let words = ["ctl", "get"].iter().chain(words);
        let CtlCommand::Get(get) = CtlArguments::try_parse_from(words).unwrap().command else {
            panic!("a get")
        };
        OwnedRange::from_arguments(get).map_err(|failure| failure.code)
    }

    fn put(words: &[&str], mut input: &[u8]) -> Result<OwnedPut, u8> {
        let words = ["ctl", "put"].iter().chain(words);
        let CtlCommand::Put(put) = CtlArguments::try_parse_from(words).unwrap().command else {
            panic!("a put")
        };
        OwnedPut::from_arguments(put, Some(&mut input), Program::Ctl)
            .map_err(|failure| failure.code)
    }

    #[test]
    fn ranges_are_what_etcdctl_makes_of_the_flags() {
        let range_of = |words: &[&str]| {
            let range = range(words).unwrap();
            (range.request().key.to_vec(), range.request().range_end.to_vec())
        };
        let pair = |key: &[u8], end: &[u8]| (key.to_vec(), end.to_vec());
        assert_eq!(range_of(&["a"]), pair(b"a", b""));
        assert_eq!(range_of(&["a", "c"]), pair(b"a", b"c"));
        assert_eq!(range_of(&["a", "--prefix"]), pair(b"a", b"b"));
        assert_eq!(range_of(&["a", "--from-key"]), pair(b"a", b"\0"));
        assert_eq!(range_of(&["", "--prefix"]), pair(b"\0", b"\0"));
        let sorted = range(&["a", "--sort-by=modify", "--order=DESCEND", "--consistency=s"]);
        let sorted = sorted.unwrap();
        assert_eq!(sorted.request().sort_target, SortTarget::Mod);
        assert_eq!(sorted.request().sort_order, SortOrder::Descend);
        assert!(sorted.request().serializable);
        for (words, code) in [
            (&[][..], EXIT_BAD_ARGUMENTS),
            (&["a", "b", "c"][..], EXIT_BAD_ARGUMENTS),
            (&["a", "b", "--prefix"][..], EXIT_BAD_ARGUMENTS),
            (&["a", "--prefix", "--from-key"][..], EXIT_BAD_ARGUMENTS),
            (&["a", "--order=FOO"][..], EXIT_BAD_FEATURE),
            (&["a", "--sort-by=FOO"][..], EXIT_BAD_FEATURE),
            (&["a", "--consistency=x"][..], EXIT_BAD_FEATURE),
        ] {
            assert_eq!(range(words).err(), Some(code), "{words:?}");
        }
    }

    #[test]
    fn a_puts_value_comes_from_the_words_or_from_the_input() {
        assert_eq!(put(&["k", "v"], b"x").unwrap().request().value, b"v");
        assert_eq!(put(&["k"], b"in\n").unwrap().request().value, b"in\n");
        assert_eq!(put(&["k", "--ignore-value"], b"in").unwrap().request().value, b"");
        assert_eq!(put(&["k", "v", "--lease=1f"], b"").unwrap().request().lease, 31);
        for words in [&[][..], &["k", "v", "--lease=zz"], &["k", "v", "--ignore-value"]] {
            assert_eq!(put(words, b"").err(), Some(EXIT_BAD_ARGUMENTS), "{words:?}");
        }
    }
}
