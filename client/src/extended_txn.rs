//! [`ExtendedTxn`], the builder for transactions that add to counters, append, or put with a TTL.

use api::wire::{ClientRequest, CoordinationRequest, Opcode};
use api::{Compare as Guard, ExtendedOp};

use crate::error::Error;
use crate::txn::{Txn, check, conveniences};

/// Builds a transaction for [`Client::extended_txn`](crate::Client::extended_txn). It is like a [`Txn`], and
/// also takes the operations of [`ExtendedOp`].
///
/// ```
/// use corestone_client::{Compare, ExtendedOp, ExtendedTxn};
///
/// // While the queue is open and has fewer than 100 jobs, count and append one.
/// let txn = ExtendedTxn::new()
///     .when(Compare::value_equal("{jobs}/state", "open"))
///     .then(ExtendedOp::add_within("{jobs}/length", 1, 0..=100))
///     .then(ExtendedOp::append("{jobs}/queue/", "resize photo 7", 0));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtendedTxn<'a> {
    request: api::ExtendedTxn<'a>,
}

impl<'a> ExtendedTxn<'a> {
    /// Creates an empty transaction. Without comparisons, the `then` operations always run.
    pub fn new() -> ExtendedTxn<'a> {
        ExtendedTxn::default()
    }

    /// Adds a comparison. Build one with [`Compare`](crate::Compare).
    #[must_use]
    pub fn when(mut self, guard: Guard<'a>) -> ExtendedTxn<'a> {
        self.request.push_compare(guard);
        self
    }

    /// Adds an [`ExtendedOp`] or a [`RequestOp`](crate::RequestOp) that runs if all comparisons are true.
    #[must_use]
    pub fn then(mut self, op: impl Into<ExtendedOp<'a>>) -> ExtendedTxn<'a> {
        self.request.push(true, op.into());
        self
    }

    /// Adds an operation that runs if any comparison is false.
    #[must_use]
    pub fn or_else(mut self, op: impl Into<ExtendedOp<'a>>) -> ExtendedTxn<'a> {
        self.request.push(false, op.into());
        self
    }

    conveniences!('a);

    /// Copies the transaction, so that a task can send it after its caller has returned.
    pub(crate) fn encode(&self) -> Result<Vec<u8>, Error> {
        let mut encoded = Vec::new();
        self.checked_request(&mut Vec::new())?.encode(&mut encoded);
        Ok(encoded)
    }

    /// The reverse of [`ExtendedTxn::encode`]. It fails for a transaction that is nested too deeply.
    pub(crate) fn decode(encoded: &'a [u8]) -> Result<ExtendedTxn<'a>, Error> {
        match CoordinationRequest::decode(Opcode::ExtendedTxn, encoded) {
            Ok(Some(CoordinationRequest::Txn(request))) => Ok(ExtendedTxn { request }),
            _ => Err(Error::from_status(&api::status::TOO_MANY_OPS)),
        }
    }

    /// The request to send, checked like that of a [`Txn`]. `buffer` will hold its extension.
    pub(crate) fn checked_request<'r>(
        &'r self,
        buffer: &'r mut Vec<u8>,
    ) -> Result<api::ExtendedTxn<'r>, Error> {
        let mut placeholders = self.request.placeholders().clone();
        check(&mut placeholders)?;
        self.request.encode_extension(buffer);
        Ok(api::ExtendedTxn::decode(placeholders, buffer).expect("the check changes no put"))
    }
}

impl<'a> From<Txn<'a>> for ExtendedTxn<'a> {
    fn from(txn: Txn<'a>) -> ExtendedTxn<'a> {
        ExtendedTxn { request: txn.into_request().into() }
    }
}

#[cfg(test)]
mod tests {
    use api::{CompareTarget, Computation, RangeRequest, RequestOp};

    use super::*;
    use crate::txn::Compare;

    #[test]
    fn the_conveniences_are_those_of_a_txn() {
        let guard = || Compare::version("k").equal(0);
        let plain = Txn::new().when(guard()).then_put("a", "v").then_delete("b");
        let extended = ExtendedTxn::new().when(guard()).then_put("a", "v").then_delete("b");
        assert_eq!(
            extended.then_get("c").or_else_get("d"),
            plain.then_get("c").or_else_get("d").into()
        );
    }

    #[test]
    fn the_checks_are_those_of_a_txn() {
        let all = RangeRequest { range_end: &[0], ..RangeRequest::default() };
        let txn = ExtendedTxn::new().or_else(RequestOp::Range(all));
        let (txn, mut buffer) = (txn.or_else(ExtendedOp::append("q/", "v", 0)), Vec::new());
        let request = txn.checked_request(&mut buffer).unwrap();
        let first = RequestOp::Range(RangeRequest { key: &[0], ..all });
        assert_eq!(request.placeholders().failure[0], first);
        let computed = request.computed(false).map(|(position, _, it)| (position, it));
        assert!(computed.eq([(1, Computation::Append)]));

        let misplaced = Guard { target: CompareTarget::Mod, ..Compare::value_equal("k", "v") };
        assert!(txn.when(misplaced).checked_request(&mut Vec::new()).is_err());
    }
}
