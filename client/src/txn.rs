//! Builders for transactions and their comparisons. Also has [`prefix_end`], which computes the end
//! of the key range that a prefix selects.

use api::{
    Compare as Guard, CompareResult, CompareTarget, DeleteRangeRequest, Operand, PutRequest,
    RangeRequest, RequestOp, TxnRequest,
};

use crate::error::{Error, invalid_argument};

/// The methods that both builders offer on top of their `then` and `or_else`.
macro_rules! conveniences {
    ($a:lifetime) => {
        /// Adds a put that runs if all comparisons are true.
        #[must_use]
        pub fn then_put(
            self,
            key: &$a(impl AsRef<[u8]> + ?Sized),
            value: &$a(impl AsRef<[u8]> + ?Sized),
        ) -> Self {
            self.then($crate::txn::put(key.as_ref(), value.as_ref()))
        }

        /// Adds a deletion of one key that runs if all comparisons are true.
        #[must_use]
        pub fn then_delete(self, key: &$a(impl AsRef<[u8]> + ?Sized)) -> Self {
            self.then($crate::txn::delete(key.as_ref()))
        }

        /// Adds a read of one key that runs if all comparisons are true.
        #[must_use]
        pub fn then_get(self, key: &$a(impl AsRef<[u8]> + ?Sized)) -> Self {
            self.then($crate::txn::get(key.as_ref()))
        }

        /// Adds a read of one key that runs if any comparison is false.
        #[must_use]
        pub fn or_else_get(self, key: &$a(impl AsRef<[u8]> + ?Sized)) -> Self {
            self.or_else($crate::txn::get(key.as_ref()))
        }
    };
}
pub(crate) use conveniences;

/// Builds a transaction for [`Client::txn`](crate::Client::txn).
///
/// If all comparisons are true, the `then` operations run. Otherwise the `or_else` operations run.
/// The whole transaction is atomic.
///
/// ```
/// use corestone_client::{Compare, Txn};
///
/// // Create the key if it does not exist; otherwise read it.
/// let txn = Txn::new()
///     .when(Compare::version("leader").equal(0))
///     .then_put("leader", "node-1")
///     .or_else_get("leader");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn<'a> {
    request: TxnRequest<'a>,
}

impl<'a> Txn<'a> {
    /// Creates an empty transaction. Without comparisons, the `then` operations always run.
    pub fn new() -> Txn<'a> {
        Txn::default()
    }

    /// Adds a comparison. Build one with [`Compare`].
    #[must_use]
    pub fn when(mut self, guard: Guard<'a>) -> Txn<'a> {
        self.request.compare.push(guard);
        self
    }

    /// Adds an operation that runs if all comparisons are true.
    ///
    /// Any operation is accepted, including a range and a nested transaction.
    #[must_use]
    pub fn then(mut self, op: RequestOp<'a>) -> Txn<'a> {
        self.request.success.push(op);
        self
    }

    /// Adds an operation that runs if any comparison is false.
    #[must_use]
    pub fn or_else(mut self, op: RequestOp<'a>) -> Txn<'a> {
        self.request.failure.push(op);
        self
    }

    conveniences!('a);

    /// The request that has been built.
    pub fn request(&self) -> &TxnRequest<'a> {
        &self.request
    }
}

impl<'a> From<TxnRequest<'a>> for Txn<'a> {
    fn from(request: TxnRequest<'a>) -> Txn<'a> {
        Txn { request }
    }
}

pub(crate) fn put<'a>(key: &'a [u8], value: &'a [u8]) -> RequestOp<'a> {
    RequestOp::Put(PutRequest { key, value, ..PutRequest::default() })
}

pub(crate) fn delete(key: &[u8]) -> RequestOp<'_> {
    RequestOp::DeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
}

pub(crate) fn get(key: &[u8]) -> RequestOp<'_> {
    RequestOp::Range(RangeRequest { key, ..RangeRequest::default() })
}

/// Builds comparisons for [`Txn::when`]. Choose a field and then an operator, as in
/// `Compare::version("key").equal(0)`.
pub struct Compare;

/// A numeric field of a key, selected through [`Compare`]. Each method completes the comparison.
#[derive(Clone, Copy, Debug)]
pub struct CompareColumn<'a> {
    key: &'a [u8],
    target: CompareTarget,
}

impl Compare {
    /// Selects the number of writes since the key was created. It is 0 if the key does not exist.
    pub fn version<'a>(key: &'a (impl AsRef<[u8]> + ?Sized)) -> CompareColumn<'a> {
        CompareColumn { key: key.as_ref(), target: CompareTarget::Version }
    }

    /// Selects the revision at which the key was created. It is 0 if the key does not exist.
    pub fn create_revision<'a>(key: &'a (impl AsRef<[u8]> + ?Sized)) -> CompareColumn<'a> {
        CompareColumn { key: key.as_ref(), target: CompareTarget::Create }
    }

    /// Selects the revision at which the key was last changed. It is 0 if the key does not exist.
    pub fn mod_revision<'a>(key: &'a (impl AsRef<[u8]> + ?Sized)) -> CompareColumn<'a> {
        CompareColumn { key: key.as_ref(), target: CompareTarget::Mod }
    }

    /// Selects the ID of the key's lease. It is 0 if the key has none.
    pub fn lease<'a>(key: &'a (impl AsRef<[u8]> + ?Sized)) -> CompareColumn<'a> {
        CompareColumn { key: key.as_ref(), target: CompareTarget::Lease }
    }

    /// True if the key exists and its value equals `value`.
    pub fn value_equal<'a>(
        key: &'a (impl AsRef<[u8]> + ?Sized),
        value: &'a (impl AsRef<[u8]> + ?Sized),
    ) -> Guard<'a> {
        Guard {
            result: CompareResult::Equal,
            target: CompareTarget::Value,
            key: key.as_ref(),
            range_end: b"",
            operand: Operand::Value(value.as_ref()),
        }
    }
}

impl<'a> CompareColumn<'a> {
    /// True if the field equals `number`.
    pub fn equal(self, number: i64) -> Guard<'a> {
        self.guard(CompareResult::Equal, number)
    }

    /// True if the field differs from `number`.
    pub fn not_equal(self, number: i64) -> Guard<'a> {
        self.guard(CompareResult::NotEqual, number)
    }

    /// True if the field is greater than `number`.
    pub fn greater(self, number: i64) -> Guard<'a> {
        self.guard(CompareResult::Greater, number)
    }

    /// True if the field is less than `number`.
    pub fn less(self, number: i64) -> Guard<'a> {
        self.guard(CompareResult::Less, number)
    }

    fn guard(self, result: CompareResult, number: i64) -> Guard<'a> {
        let operand = match self.target {
            CompareTarget::Version => Operand::Version(number),
            CompareTarget::Create => Operand::CreateRevision(number),
            CompareTarget::Mod => Operand::ModRevision(number),
            CompareTarget::Lease => Operand::Lease(number),
            CompareTarget::Value | CompareTarget::Unknown => Operand::Missing,
        };
        Guard { result, target: self.target, key: self.key, range_end: b"", operand }
    }
}

/// Returns the `range_end` that selects every key starting with `prefix`.
///
/// If the prefix is empty or consists only of `0xff` bytes, the result is a single zero byte, which
/// means that the range has no end.
///
/// ```
/// assert_eq!(corestone_client::prefix_end(b"jobs/"), b"jobs0");
/// ```
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    api::prefix_end(prefix)
}

/// Gives the range of the empty prefix the first key that a member accepts.
pub(crate) fn with_first_key(range: RangeRequest<'_>) -> RangeRequest<'_> {
    match (range.key, range.range_end) {
        ([], [0]) => RangeRequest { key: &[0], ..range },
        _ => range,
    }
}

impl<'a> Txn<'a> {
    /// The request to send.
    pub(crate) fn checked_request(&self) -> Result<TxnRequest<'a>, Error> {
        let mut request = self.request().clone();
        check(&mut request).map(|()| request)
    }

    pub(crate) fn into_request(self) -> TxnRequest<'a> {
        self.request
    }
}

/// Prepares a transaction for a member, which would ignore a value that is compared with another field.
pub(crate) fn check(txn: &mut TxnRequest<'_>) -> Result<(), Error> {
    let is_misplaced = |it: &api::Compare<'_>| {
        matches!(it.operand, Operand::Value(_)) && it.target != CompareTarget::Value
    };
    if txn.compare.iter().any(is_misplaced) {
        return Err(invalid_argument(
            "a comparison with a value needs the target CompareTarget::Value",
        ));
    }
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match op {
            RequestOp::Range(range) => *range = with_first_key(*range),
            RequestOp::Txn(nested) => check(nested)?,
            RequestOp::Put(_) | RequestOp::DeleteRange(_) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_builder_produces_the_expected_request() {
        let txn = Txn::new()
            .when(Compare::version("k").greater(3))
            .when(Compare::value_equal("k", "v"))
            .then_put("k", "w")
            .then_delete("l")
            .or_else_get("k");
        let request = txn.request();
        assert_eq!(request.compare[0].operand, Operand::Version(3));
        assert_eq!(request.compare[0].result, CompareResult::Greater);
        assert_eq!(request.compare[1].operand, Operand::Value(b"v"));
        assert_eq!((request.success.len(), request.failure.len()), (2, 1));
    }
}
