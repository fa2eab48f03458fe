//! Tests a single member whose disk fails to deliver a page that is not in memory. The read must
//! get an error, the log must name the page, and the member must go on.

use std::fs::File;
use std::os::unix::fs::FileExt;

use corestone_client::Error;
use kit::process::{Member, Mount, Program};
use kit::runtime::block_on;

use crate::TIMEOUT;
use crate::cold_store::{self, KEYS, key, value};
use crate::witness::connect;

const PAGE_BYTES: u64 = 4096;

pub fn truncated(program: &Program) {
    let mut member = cold_store::unstarted(program);
    cold_store::start(&mut member);
    let path = member.data_directory().join("default.pages");
    let file = File::options().write(true).open(path).unwrap();
    file.set_len(file.metadata().unwrap().len() / 2 + 100).unwrap();
    assert!(KEYS / 4 < refused_keys(&member).len());
    let line = member.log().wait_for("cannot be read", TIMEOUT);
    assert!(line.is_some() && member.is_running(), "{}", member.log().tail(5));
}

/// btrfs has checksums of its own, and returns EIO for a block that was changed below it. Requires
/// root.
pub fn read_error(program: &Program) {
    const VICTIM: usize = 70;
    let (base, mut member) = (tempfile::tempdir().unwrap(), cold_store::unstarted(program));
    let (image, data) = (base.path().join("image"), member.data_directory());
    std::fs::create_dir(&data).unwrap();
    let Some(_mount) = Mount::formatted("btrfs", 512 << 20, &image, &data) else { return };
    // The WAL has a copy of the value, which is to stay intact.
    member.add_flag(&format!("--wal-dir={}", base.path().join("wal").display()));
    cold_store::start(&mut member);
    let pages = File::open(data.join("default.pages")).unwrap();
    let image = File::options().read(true).write(true).open(image).unwrap();
    let (page, copies) = (blocks_of(&pages, VICTIM)[0], blocks_of(&image, VICTIM));
    copies.iter().for_each(|block| image.write_all_at(b"x", block * PAGE_BYTES).unwrap());
    // The search has loaded the page file into the cache, and a running member has mapped some.
    member.kill();
    rustix::fs::fadvise(pages, 0, None, rustix::fs::Advice::DontNeed).unwrap();
    member.restart();
    assert_eq!(refused_keys(&member), [VICTIM]);
    let line = member.log().wait_for(&format!("page {page} cannot be read"), TIMEOUT);
    assert!(line.is_some() && member.is_running(), "{}", member.log().tail(5));
    member.kill();
}

/// The 4 KiB blocks of a file in which the value of a key begins.
fn blocks_of(file: &File, number: usize) -> Vec<u64> {
    let (start, mut found) = (&value(number)[..64], [0; 64]);
    let blocks = 0..file.metadata().unwrap().len() / PAGE_BYTES;
    let is_start = |block: &u64| {
        file.read_exact_at(&mut found, block * PAGE_BYTES).unwrap();
        found == start
    };
    blocks.filter(is_start).collect()
}

/// Reads every key, and returns those for which the member reports an unreadable page. All others
/// must have their value.
fn refused_keys(member: &Member) -> Vec<usize> {
    block_on(async {
        let (client, mut refused) = (connect(member).await, Vec::new());
        for number in 0..KEYS {
            match client.get(key(number)).await {
                Ok(response) => assert!(response.kvs.first().unwrap().value == value(number)),
                Err(Error::Status { message, .. }) if message.contains("corrupt") => {
                    refused.push(number);
                }
                Err(error) => panic!("key {number}: {error}\n{}", member.log().tail(5)),
            }
        }
        refused
    })
}
