//! The entry point of the fuzz targets for the import, which are in `tests/fuzz`.

use api::{Command, VersionLayout};
use engine::limits::VALUE_INLINE_BYTES_MAX;
use engine::page::map::PAGE_SIZE_BYTES;

use super::members::Membership;
use super::original::Location;
use super::store;
use crate::config::Settings;
use crate::restore::build::Restored;
use crate::restore::new_store::NewStore;

/// Fills a store from etcd's data, or returns `None` if that is refused. Unlike an import, it opens
/// no port, contacts no peer and creates no member.
pub fn fuzz_import(settings: &Settings) -> Option<Restored> {
    let location = Location::find(settings)?;
    let original = location.open().ok()?;
    let membership = Membership::read(&original, &location.member, settings.learners_max).ok()?;
    let genesis = Command::Genesis {
        page_size_bytes: PAGE_SIZE_BYTES as u32,
        value_inline_bytes_max: VALUE_INLINE_BYTES_MAX as u32,
        interval_pages_max: 1024,
        interval_bytes_max: 1 << 20,
        range_tombstone_keys_min: 4,
        version_layout: VersionLayout::NEWEST,
    };
    let path = settings.data_directory.join("fuzz.pages");
    let mut new = NewStore::create(&path).expect("the data directory is writable");
    new.bootstrap(&genesis, &membership.initial_members()).ok()?;
    store::fill(&mut new, &original, &membership, settings).ok()
}
