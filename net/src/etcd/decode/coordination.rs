//! Decodes the requests of the Coordination service. Each write becomes an extended transaction.

use api::status::{Code, Status, TOO_MANY_OPS};
use api::{ClaimRequest, Compare, CompareTarget, ExtendedOp, ExtendedTxn, ListRequest, Operand};

use super::txn::{TXN_DEPTH_MAX, TxnDecoder, read_compare};
use crate::etcd::protobuf::reader::{Fields, Malformed};

const IF_ABSENT_IN_TXN: Status = Status::fixed(
    Code::InvalidArgument,
    "corestone: if_absent is not allowed in a transaction; compare the key's create revision with 0",
);

const TWO_REQUESTS: Status =
    Status::fixed(Code::InvalidArgument, "corestone: an operation must have only one request");

/// Decodes a `corestonepb.AddRequest`.
pub fn decode_add(message: &[u8]) -> Result<ExtendedTxn<'_>, Status> {
    Ok(read_add(message)?.into())
}

/// Decodes a `corestonepb.AppendRequest`.
pub fn decode_append(message: &[u8]) -> Result<ExtendedTxn<'_>, Status> {
    Ok(read_append(message)?.into())
}

/// Decodes a `corestonepb.ClaimRequest`.
pub fn decode_claim(message: &[u8]) -> Result<ExtendedTxn<'_>, Status> {
    Ok(read_claim(message)?.into())
}

/// Decodes a `corestonepb.PutWithTTLRequest`.
pub fn decode_put_with_ttl(message: &[u8]) -> Result<ExtendedTxn<'_>, Status> {
    let (op, guard) = read_put_with_ttl(message)?;
    let mut extended = ExtendedTxn::from(op);
    guard.into_iter().for_each(|guard| extended.push_compare(guard));
    Ok(extended)
}

/// Decodes a `corestonepb.ExtendedTxnRequest`, with the limits of [`super::decode_txn`].
pub fn decode_extended_txn(message: &[u8], ops_max: usize) -> Result<ExtendedTxn<'_>, Status> {
    let (mut decoder, mut extended) = (TxnDecoder::new(ops_max), ExtendedTxn::default());
    let (mut fields, mut counts) = (Fields::new(message), [0; 3]);
    while let Some((number, value)) = fields.next_field()? {
        let 1..=3 = number else { continue };
        counts[number as usize - 1] += 1;
        if ops_max < counts[number as usize - 1] {
            return Err(TOO_MANY_OPS);
        }
        match number {
            1 => extended.push_compare(read_compare(value.bytes()?)?),
            _ => extended.push(number == 2, read_op(&mut decoder, value.bytes()?)?),
        }
    }
    decoder.finish(extended.placeholders()).map(|()| extended)
}

fn read_op<'a>(decoder: &mut TxnDecoder, message: &'a [u8]) -> Result<ExtendedOp<'a>, Status> {
    let (mut fields, mut chosen) = (Fields::new(message), None);
    while let Some((number, value)) = fields.next_field()? {
        if let 1..=8 = number {
            // Protobuf would merge the parts, which no client relies on.
            if chosen.is_some_and(|(earlier, _)| 5 <= number.max(earlier)) {
                return Err(TWO_REQUESTS);
            }
            chosen = Some((number, value.bytes()?));
        }
    }
    Ok(match chosen {
        Some((5, request)) => read_add(request)?,
        Some((6, request)) => read_append(request)?,
        Some((7, request)) => match read_put_with_ttl(request)? {
            (op, None) => op,
            (_, Some(_)) => return Err(IF_ABSENT_IN_TXN),
        },
        Some((8, request)) => read_claim(request)?,
        _ => decoder.read_op(message, TXN_DEPTH_MAX).map_err(|it| decoder.refusal(it))?.into(),
    })
}

fn read_add(message: &[u8]) -> Result<ExtendedOp<'_>, Malformed> {
    let (mut key, mut delta, mut min, mut max) = (&[][..], 0, i64::MIN, i64::MAX);
    let mut fields = Fields::new(message);
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => key = value.bytes()?,
            2 => delta = value.int64()?,
            3 => min = value.int64()?,
            4 => max = value.int64()?,
            _ => {}
        }
    }
    Ok(ExtendedOp::add_within(key, delta, min..=max))
}

fn read_append(message: &[u8]) -> Result<ExtendedOp<'_>, Malformed> {
    let (mut prefix, mut content, mut lease) = (&[][..], &[][..], 0);
    let mut fields = Fields::new(message);
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => prefix = value.bytes()?,
            2 => content = value.bytes()?,
            3 => lease = value.int64()?,
            _ => {}
        }
    }
    Ok(ExtendedOp::append(prefix, content, lease))
}

fn read_claim(message: &[u8]) -> Result<ExtendedOp<'_>, Malformed> {
    let (mut claim, mut fields) = (ClaimRequest::default(), Fields::new(message));
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => claim.prefix = value.bytes()?,
            2 => claim.marks = value.bytes()?,
            3 => claim.limit = value.int64()?.clamp(0, u32::MAX.into()) as u32,
            4 => claim.lease = value.int64()?,
            5 => claim.value = value.bytes()?,
            6 => claim.start = value.bytes()?,
            _ => {}
        }
    }
    Ok(ExtendedOp::claim(claim))
}

/// Returns the operation, and the comparison that `if_absent` stands for.
fn read_put_with_ttl(message: &[u8]) -> Result<(ExtendedOp<'_>, Option<Compare<'_>>), Status> {
    let (mut key, mut content, mut ttl_s, mut if_absent) = (&[][..], &[][..], 0, false);
    let mut fields = Fields::new(message);
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => key = value.bytes()?,
            2 => content = value.bytes()?,
            3 => ttl_s = value.int64()?,
            4 => if_absent = value.boolean()?,
            _ => {}
        }
    }
    let (target, operand) = (CompareTarget::Create, Operand::CreateRevision(0));
    let guard = if_absent.then(|| Compare { target, key, operand, ..Compare::default() });
    Ok((ExtendedOp::put_with_ttl(key, content, ttl_s), guard))
}

/// Decodes a `corestonepb.ListRequest`.
pub fn decode_list(message: &[u8]) -> Result<ListRequest<'_>, Status> {
    let (mut list, mut fields) = (ListRequest::default(), Fields::new(message));
    while let Some((number, value)) = fields.next_field()? {
        match number {
            1 => list.prefix = value.bytes()?,
            2 => list.delimiter = value.bytes()?,
            3 => list.start = value.bytes()?,
            4 => list.end = value.bytes()?,
            5 => list.limit = value.int64()?,
            6 => list.revision = value.int64()?,
            7 => list.serializable = value.boolean()?,
            8 => list.keys_only = value.boolean()?,
            _ => {}
        }
    }
    Ok(list)
}
