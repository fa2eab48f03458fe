//! Gathers a step's messages for each other core into batches. A batch takes one place in the queue
//! between the cores, and its buffer carries the receiver's next batch.
//!
//! Invariant: a message joins only the last batch for its core, so the messages stay in order.

use super::Effect;
use crate::call::Message;
use crate::ids::CoreId;

/// The messages of a batch, which then takes 8 KiB.
const MESSAGES_MAX: usize = 64;
const SPARE_BATCHES_MAX: usize = 16;
/// Cores whose numbers differ by a multiple of this close each other's batches.
const PLACES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Batches {
    /// By core, where its last batch was put in the list of effects. The list may have been emptied since.
    last: Vec<usize>,
    spare: Vec<Vec<Message>>,
}

impl Batches {
    #[inline]
    pub fn push(&mut self, list: &mut Vec<Effect>, to: CoreId, message: Message) {
        let place = usize::from(to.0) % PLACES;
        match self.last.get(place).and_then(|at| list.get_mut(*at)) {
            Some(Effect::Forward { to: core, messages })
                if *core == to && messages.len() < MESSAGES_MAX =>
            {
                messages.push(message)
            }
            _ => self.begin(list, to, message),
        }
    }

    #[inline(never)]
    fn begin(&mut self, list: &mut Vec<Effect>, to: CoreId, message: Message) {
        let place = usize::from(to.0) % PLACES;
        self.last.resize(self.last.len().max(place + 1), 0);
        self.last[place] = list.len();
        let mut messages = self.spare.pop().unwrap_or_default();
        messages.push(message);
        list.push(Effect::Forward { to, messages });
    }

    #[inline]
    pub fn recycle(&mut self, emptied: Vec<Message>) {
        assert!(emptied.is_empty());
        if self.spare.len() < SPARE_BATCHES_MAX {
            self.spare.push(emptied);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_core_gets_its_messages_in_order_and_in_few_batches() {
        let (mut batches, mut list) = (Batches::default(), Vec::new());
        // The second round finds the places of the first.
        for cores in [&[1, 2][..], &[2, 1, 3], &[1, 1 + PLACES as u16]] {
            for number in 0..100 {
                for to in cores {
                    batches.push(&mut list, CoreId(*to), Message::LeftGroup(CoreId(number)));
                }
            }
            let are_apart = cores.iter().all(|core| usize::from(*core) < PLACES);
            assert_eq!(list.len(), cores.len() * if are_apart { 2 } else { 100 });
            let mut next = std::collections::BTreeMap::<CoreId, u16>::new();
            for effect in list.drain(..) {
                let Effect::Forward { to, mut messages } = effect else { panic!("{effect:?}") };
                for message in messages.drain(..) {
                    let next = next.entry(to).or_default();
                    assert!(matches!(message, Message::LeftGroup(core) if core.0 == *next));
                    *next += 1;
                }
                batches.recycle(messages);
            }
            assert!(next.len() == cores.len() && next.values().all(|count| *count == 100));
        }
    }
}
