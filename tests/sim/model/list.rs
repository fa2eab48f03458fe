//! Lists one level of keys for the reference model, by examining every key below it.

use api::KeyValue;

use super::coordination::List;
use super::failure::Failure;
use super::response::RangeResponse;
use super::store::View;

pub(super) fn list(view: &View<'_>, list: &List) -> Result<RangeResponse, Failure> {
    view.check_revision(list.revision)?;
    let List { prefix, start, end, .. } = list;
    let delimiter: &[u8] = if list.delimiter.is_empty() { b"/" } else { &list.delimiter };
    let from = view.keys(prefix.max(start), &[0], (0 < list.revision).then_some(list.revision));
    let within = from.into_iter().filter(|kv| kv.key.starts_with(prefix));
    let mut entries = Vec::new();
    for kv in within.filter(|kv| end.is_empty() || kv.key < *end) {
        let mut heads = (prefix.len() + delimiter.len()..=kv.key.len()).map(|size| &kv.key[..size]);
        entries.push(match heads.find(|head| head.ends_with(delimiter)) {
            Some(key) => KeyValue { key, ..KeyValue::default() },
            None if list.is_keys_only => KeyValue { value: &[], ..kv.as_key_value() },
            None => kv.as_key_value(),
        });
    }
    entries.dedup();
    let all = entries.len();
    entries.truncate(if 0 < list.limit { list.limit as usize } else { all });
    let (is_more, count) = (entries.len() < all, entries.len() as i64);
    Ok(RangeResponse { kvs: entries.into_iter().collect(), is_more, count })
}
