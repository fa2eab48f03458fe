//! Parses the text form of a transaction that `corestone ctl txn` reads.
//!
//! The text has three sections, each ended by an empty line: comparisons, requests to run on
//! success, and requests to run on failure.
//!
//! ```text
//! mod("key1") > "0"
//!
//! put key1 "overwrote-key1"
//!
//! get key1
//! ```
//!
//! A comparison is `target("key") op "value"`. The targets are `c`/`create`, `m`/`mod`,
//! `ver`/`version`, `val`/`value` and `lease` (in hexadecimal). The operators are `=`, `!=`, `<`
//! and `>`.
//!
//! A request `add`, `append` or `put --ttl` makes it an extended transaction, which etcd lacks.

use std::ffi::OsString;
use std::io::{BufRead, BufReader, Read, Take, Write};
use std::os::unix::ffi::OsStringExt;

use clap::{CommandFactory, FromArgMatches};
use corestone_client::{
    CompareResult, CompareTarget, ExtendedOp, ExtendedTxn, Guard, Operand, RequestOp, TxnRequest,
};
use member::base::input::decode;

use super::arguments::{TxnLine, TxnOp};
use super::computed::OwnedComputed;
use super::parsing::matches_like_go;
use super::program::Program;
use super::quoted::{unquote, words};
use super::requests::{OwnedDelete, OwnedPut, OwnedRange};
use crate::common::failure::{EXIT_INVALID_INPUT, Failure};
use crate::common::terminal::warn;

/// Enough for the largest write with an escape for every byte.
const SIZE_MIB_MAX: u64 = 64;

/// A parsed transaction.
#[derive(Debug, Default)]
pub(super) struct TxnText {
    compares: Vec<OwnedCompare>,
    success: Vec<OwnedOp>,
    failure: Vec<OwnedOp>,
}

#[derive(Debug)]
struct OwnedCompare {
    key: Vec<u8>,
    result: CompareResult,
    operand: OwnedOperand,
}

#[derive(Debug)]
enum OwnedOperand {
    Version(i64),
    Create(i64),
    Mod(i64),
    Lease(i64),
    Value(Vec<u8>),
}

#[derive(Debug)]
enum OwnedOp {
    Plain(PlainOp),
    Computed(OwnedComputed),
}

#[derive(Debug)]
enum PlainOp {
    Put(OwnedPut),
    Get(OwnedRange),
    Del(OwnedDelete),
}

impl TxnText {
    /// Reads a transaction from `input`. If `prompts` is given, writes a prompt to it before each
    /// section.
    pub(super) fn read(
        input: impl Read,
        mut prompts: Option<&mut dyn Write>,
        program: Program,
    ) -> Result<TxnText, Failure> {
        let input = &mut BufReader::new(input.take(SIZE_MIB_MAX << 20));
        let mut text = TxnText::default();
        let mut prompt = |what: &str| match &mut prompts {
            Some(prompts) => writeln!(prompts, "{what}"),
            None => Ok(()),
        };
        prompt("compares:")?;
        for line in section(input)? {
            text.compares.push(compare(&line)?);
        }
        prompt("success requests (get, put, del):")?;
        for line in section(input)? {
            text.success.push(op(&line, program)?);
        }
        prompt("failure requests (get, put, del):")?;
        for line in section(input)? {
            text.failure.push(op(&line, program)?);
        }
        // Only what has arrived is examined, because a script may keep its pipe open for the result.
        if !input.buffer().trim_ascii().is_empty() {
            let surplus = "text follows the transaction's third section; end each section with \
                           exactly one empty line";
            match program {
                Program::Ctl => return Err(Failure::new(EXIT_INVALID_INPUT, surplus)),
                Program::Etcdctl => warn(surplus),
            }
        }
        Ok(text)
    }

    /// Returns the request to send, unless the transaction is an extended one.
    pub(super) fn request(&self) -> Option<TxnRequest<'_>> {
        Some(TxnRequest {
            compare: self.compares.iter().map(OwnedCompare::request).collect(),
            success: self.success.iter().map(OwnedOp::plain).collect::<Option<_>>()?,
            failure: self.failure.iter().map(OwnedOp::plain).collect::<Option<_>>()?,
        })
    }

    /// Returns the request for an extended transaction.
    pub(super) fn extended(&self) -> ExtendedTxn<'_> {
        let txn = self.compares.iter().fold(ExtendedTxn::new(), |txn, it| txn.when(it.request()));
        let txn = self.success.iter().fold(txn, |txn, op| txn.then(op.extended()));
        self.failure.iter().fold(txn, |txn, op| txn.or_else(op.extended()))
    }

    /// For each request of a branch, whether it has a computed result.
    pub(super) fn are_computed(&self, succeeded: bool) -> impl Iterator<Item = bool> {
        let ops = if succeeded { &self.success } else { &self.failure };
        ops.iter().map(|op| matches!(op, OwnedOp::Computed(_)))
    }
}

impl OwnedCompare {
    fn request(&self) -> Guard<'_> {
        let (target, operand) = match &self.operand {
            OwnedOperand::Version(number) => (CompareTarget::Version, Operand::Version(*number)),
            OwnedOperand::Create(number) => {
                (CompareTarget::Create, Operand::CreateRevision(*number))
            }
            OwnedOperand::Mod(number) => (CompareTarget::Mod, Operand::ModRevision(*number)),
            OwnedOperand::Lease(id) => (CompareTarget::Lease, Operand::Lease(*id)),
            OwnedOperand::Value(value) => (CompareTarget::Value, Operand::Value(value)),
        };
        Guard { result: self.result, target, key: &self.key, range_end: b"", operand }
    }
}

impl OwnedOp {
    fn plain(&self) -> Option<RequestOp<'_>> {
        match self {
            OwnedOp::Plain(op) => Some(op.request()),
            OwnedOp::Computed(_) => None,
        }
    }

    fn extended(&self) -> ExtendedOp<'_> {
        match self {
            OwnedOp::Plain(op) => op.request().into(),
            OwnedOp::Computed(write) => write.request(),
        }
    }
}

impl PlainOp {
    fn request(&self) -> RequestOp<'_> {
        match self {
            PlainOp::Put(put) => RequestOp::Put(put.request()),
            PlainOp::Get(range) => RequestOp::Range(range.request()),
            PlainOp::Del(delete) => RequestOp::DeleteRange(delete.request()),
        }
    }
}

/// Reads lines up to the next empty line. The end of the input before that is an error, because the
/// program that wrote it may have failed.
fn section(input: &mut BufReader<Take<impl Read>>) -> Result<Vec<String>, Failure> {
    let refuse = |message: String| Failure::new(EXIT_INVALID_INPUT, message);
    let unreadable = |error| refuse(format!("cannot read the transaction: {error}"));
    let mut lines = Vec::new();
    loop {
        let mut bytes = Vec::new();
        input.read_until(b'\n', &mut bytes).map_err(unreadable)?;
        match decode(&bytes).map_err(unreadable)?.strip_suffix('\n').map(str::trim) {
            Some("") => return Ok(lines),
            Some(line) => lines.push(line.to_owned()),
            None if input.get_ref().limit() == 0 => {
                return Err(refuse(format!("the transaction is larger than {SIZE_MIB_MAX} MiB")));
            }
            None => {
                let remedy = "end each of the transaction's three sections with an empty line";
                return Err(refuse(format!("EOF; {remedy}")));
            }
        }
    }
}

fn compare(line: &str) -> Result<OwnedCompare, Failure> {
    let malformed = || Failure::new(EXIT_INVALID_INPUT, format!("malformed comparison: {line}"));
    let (target, rest) = line.split_once('(').ok_or_else(malformed)?;
    let (key, rest) = unquote(rest.trim_start()).ok_or_else(malformed)?;
    let rest = rest.trim_start().strip_prefix(')').ok_or_else(malformed)?.trim_start();
    let op_size = rest.find(['"', '`', ' ']).ok_or_else(malformed)?;
    let result = match &rest[..op_size] {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        _ => return Err(malformed()),
    };
    let (value, rest) = unquote(rest[op_size..].trim_start()).ok_or_else(malformed)?;
    if !rest.trim().is_empty() {
        return Err(malformed());
    }
    let number = |radix: u32| {
        let text = std::str::from_utf8(&value).ok();
        let parsed = text.and_then(|text| i64::from_str_radix(text, radix).ok());
        let message = format!("invalid txn compare request: {line}");
        parsed.ok_or(Failure::new(EXIT_INVALID_INPUT, message))
    };
    let operand = match target.trim() {
        "ver" | "version" => OwnedOperand::Version(number(10)?),
        "c" | "create" => OwnedOperand::Create(number(10)?),
        "m" | "mod" => OwnedOperand::Mod(number(10)?),
        "lease" => OwnedOperand::Lease(number(16)?),
        "val" | "value" => OwnedOperand::Value(value),
        other => {
            let message = format!("malformed comparison: {line} (unknown target {other})");
            return Err(Failure::new(EXIT_INVALID_INPUT, message));
        }
    };
    Ok(OwnedCompare { key, result, operand })
}

fn op(line: &str, program: Program) -> Result<OwnedOp, Failure> {
    let words = words(line)?.into_iter().map(OsString::from_vec);
    let matches = matches_like_go(&TxnLine::command(), &words.collect::<Vec<_>>());
    let parsed = matches.and_then(|it| TxnLine::from_arg_matches(&it)).map_err(|_unknown| {
        Failure::new(EXIT_INVALID_INPUT, format!("invalid txn request: {line}"))
    })?;
    Ok(match parsed.op {
        TxnOp::Put(put) if put.if_absent => {
            let message = "a transaction cannot use --if-absent; compare create(\"KEY\") = \"0\"";
            return Err(Failure::new(EXIT_INVALID_INPUT, message));
        }
        // Standard input holds the transaction, so a missing value cannot be read from it.
        TxnOp::Put(put) => match (put.ttl, OwnedPut::from_arguments(put, None, program)?) {
            (None, put) => OwnedOp::Plain(PlainOp::Put(put)),
            (Some(ttl_s), put) => OwnedOp::Computed(OwnedComputed::PutWithTtl { put, ttl_s }),
        },
        TxnOp::Get(get) => OwnedOp::Plain(PlainOp::Get(OwnedRange::from_arguments(get)?)),
        TxnOp::Del(del) => OwnedOp::Plain(PlainOp::Del(OwnedDelete::from_arguments(del)?)),
        TxnOp::Add(add) => OwnedOp::Computed(OwnedComputed::add(add)?),
        TxnOp::Claim(claim) => OwnedOp::Computed(OwnedComputed::claim(claim)?),
        TxnOp::Append(append) => OwnedOp::Computed(OwnedComputed::append(append, None)?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::failure::EXIT_BAD_ARGUMENTS;

    fn read(text: &str) -> Result<TxnText, u8> {
        TxnText::read(text.as_bytes(), None, Program::Ctl).map_err(|failure| failure.code)
    }

    #[test]
    fn a_whole_transaction_is_read() {
        let text = "value(\"a\") = \"1\"\nm(\"a b\")>\"0\"\nlease(\"k\") != \"1f\"\n\n\
                    put x 'y z' --lease=10\nget x --prefix --limit 3\n\ndel k --prev-kv\n\n";
        let text = read(text).unwrap();
        let request = text.request().unwrap();
        assert_eq!(request.compare.len(), 3);
        assert_eq!(request.compare[0].operand, Operand::Value(b"1"));
        assert_eq!(request.compare[1].key, b"a b");
        assert_eq!(request.compare[1].result, CompareResult::Greater);
        assert_eq!(request.compare[2].operand, Operand::Lease(0x1f));
        let RequestOp::Put(put) = &request.success[0] else { panic!("a put") };
        assert_eq!((put.key, put.value, put.lease), (&b"x"[..], &b"y z"[..], 16));
        let RequestOp::Range(range) = &request.success[1] else { panic!("a get") };
        assert_eq!((range.range_end, range.limit), (&b"y"[..], 3));
        let RequestOp::DeleteRange(delete) = &request.failure[0] else { panic!("a del") };
        assert!(delete.prev_kv);
    }

    #[test]
    fn a_computed_put_makes_the_transaction_extended() {
        let text = "\nadd n -2 --min -5\ndel k\nappend q/ v --lease=1f\n\nput k v --ttl 9\n\n";
        let text = read(text).unwrap();
        let expected = ExtendedTxn::new()
            .then(ExtendedOp::add_within("n", -2, -5..=i64::MAX))
            .then_delete("k")
            .then(ExtendedOp::append("q/", "v", 0x1f))
            .or_else(ExtendedOp::put_with_ttl("k", "v", 9));
        assert_eq!((text.request(), text.extended()), (None, expected));
        assert!(text.are_computed(true).eq([true, false, true]));
        for (line, code) in [
            ("add n", EXIT_INVALID_INPUT),
            ("add n 1.5", EXIT_INVALID_INPUT),
            ("add n 1 --min=2 --max=1", EXIT_BAD_ARGUMENTS),
            ("append q/", EXIT_BAD_ARGUMENTS),
            ("put k v --ttl=0", EXIT_INVALID_INPUT),
            ("put k v --ttl=9 --lease=1", EXIT_INVALID_INPUT),
            ("put k v --ttl=9 --if-absent", EXIT_INVALID_INPUT),
        ] {
            assert_eq!(read(&format!("\n{line}\n\n\n")).err(), Some(code), "{line}");
        }
    }

    #[test]
    fn what_etcdctl_refuses_is_refused_with_its_code() {
        assert!(read("\n\n\n").is_ok());
        for text in [
            "bogus\n\n\n\n",
            "ver(\"a\") = \"x\"\n\n\n\n",
            "m(\"a\") ~ \"1\"\n\n\n\n",
            "who(\"a\") = \"1\"\n\n\n\n",
            "ver(\"a\") < 100\n\n\n\n",
            "\nfoo x\n\n\n",
            "c(\"a\") != \"0\"",
            "\n\n",
            "",
        ] {
            assert_eq!(read(text).err(), Some(EXIT_INVALID_INPUT), "{text:?}");
        }
        assert_eq!(read("\nput x\n\n\n").err(), Some(EXIT_BAD_ARGUMENTS));
    }

    #[test]
    fn a_file_is_read_as_it_was_meant_or_refused_with_the_cause() {
        let saved = read("\u{feff}\r\n  put a 1 \r\n \r\n\r\n\r\n").unwrap();
        assert_eq!(saved.request(), read("\nput a 1\n\n\n").unwrap().request());
        let refusal =
            |input: &mut dyn Read| TxnText::read(input, None, Program::Ctl).unwrap_err().message;
        assert!(refusal(&mut &b"\nput a 1\n\nget a\n"[..]).contains("with an empty line"));
        // Here the put would be a request of the third section.
        let doubled = b"mod(\"a\") = \"0\"\n\n\nput a 1\n\n\nget a\n\n";
        assert!(refusal(&mut &doubled[..]).contains("exactly one empty line"));
        assert!(refusal(&mut &b"\xff\xfe\n\0\n\0\n\0"[..]).contains("save it as UTF-8"));
        assert!(refusal(&mut std::io::repeat(b'a')).contains("larger than 64 MiB"));
    }

    #[test]
    fn prompts_are_etcdctls() {
        let mut prompts = Vec::new();
        TxnText::read(&b"\n\n\n"[..], Some(&mut prompts), Program::Ctl).unwrap();
        let expected = "compares:\nsuccess requests (get, put, del):\n\
                        failure requests (get, put, del):\n";
        assert_eq!(String::from_utf8(prompts).unwrap(), expected);
    }
}
