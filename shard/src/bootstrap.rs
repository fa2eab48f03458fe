//! The first entries of a group: what shapes its pages, and its first members.
//!
//! Whoever brings a group up writes the same ones, a leader or who fills a store from a backup.

use api::{BootstrapMember, Command, VersionLayout};
use engine::limits::VALUE_INLINE_BYTES_MAX;
use engine::page::map::PAGE_SIZE_BYTES;

use crate::config::{Config, InitialMember};

/// The first one.
pub fn genesis(config: &Config) -> Command<'static> {
    Command::Genesis {
        page_size_bytes: PAGE_SIZE_BYTES as u32,
        value_inline_bytes_max: VALUE_INLINE_BYTES_MAX as u32,
        interval_pages_max: config.storage.interval_pages_max,
        interval_bytes_max: config.storage.interval_bytes_max,
        range_tombstone_keys_min: config.storage.range_tombstone_keys_min,
        version_layout: VersionLayout::NEWEST,
    }
}

/// The second one.
pub fn members(founders: &[InitialMember]) -> Command<'_> {
    let founders = founders.iter().map(|member| BootstrapMember {
        member_id: member.id,
        name: &member.name,
        peer_urls: member.peer_urls.iter().map(String::as_str).collect(),
    });
    Command::MembersBootstrap { initial_members: founders.collect() }
}
