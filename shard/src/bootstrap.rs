//! Builds the first two log entries of a new Raft group. The first fixes the storage parameters,
//! such as the page size. The second lists the initial members.
//!
//! The first leader of a new cluster and a restore from backup both write these entries.

use api::{BootstrapMember, Command, VersionLayout};
use engine::limits::VALUE_INLINE_BYTES_MAX;
use engine::page::map::PAGE_SIZE_BYTES;

use crate::config::{Config, InitialMember};

/// The first entry, which fixes the parameters that determine the page layout.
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

/// The second entry, which lists the initial members.
pub fn members(members: &[InitialMember]) -> Command<'_> {
    let members = members.iter().map(|member| BootstrapMember {
        member_id: member.id,
        name: &member.name,
        peer_urls: member.peer_urls.iter().map(String::as_str).collect(),
    });
    Command::MembersBootstrap { initial_members: members.collect() }
}
