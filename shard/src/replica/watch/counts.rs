//! Counts watches for the operator's limit on them.

use super::Watches;

impl Watches {
    /// The number of a user's watches, or of all. The former visits every stream.
    pub fn count_of(&self, user: Option<&str>) -> usize {
        if user.is_none() {
            return self.registry.len();
        }
        let own = self.streams.iter().filter(|stream| stream.user() == user);
        own.map(|stream| stream.watches.len()).sum()
    }
}
