//! Tests the writes to a directory, with each way of naming a file.

use std::fs::{self, File};
use std::future::poll_fn;
use std::io::{self, Write};
use std::path::Path;
use std::pin::pin;
use std::sync::Barrier;

use super::directory::{Directory, NAMINGS, Naming};
use super::{ArchiveError, MARKER_PATH, Store};

fn names_in(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
fn at_most_one_of_several_writers_gets_a_name() {
    for naming in NAMINGS.chunks(1) {
        let (root, barrier) = (tempfile::tempdir().unwrap(), Barrier::new(3));
        let open = || Directory::new(root.path(), naming).unwrap();
        for round in 0..20 {
            let path = format!("{round}/file");
            let race = |writer: u8| {
                let fill = |file: &mut File| {
                    assert!(!root.path().join(&path).exists());
                    barrier.wait();
                    file.write_all(&[writer])
                };
                matches!(open().create(&path, fill), Ok(true)).then_some(writer)
            };
            let mut winners: Vec<_> = std::thread::scope(|scope| {
                let threads = [0, 1, 2].map(|writer| scope.spawn(move || race(writer)));
                threads.into_iter().filter_map(|thread| thread.join().unwrap()).collect()
            });
            // Rivals may all fail, and the name is then still free.
            winners.extend(open().create(&path, |it| it.write_all(&[3])).unwrap().then_some(3));
            assert_eq!(fs::read(root.path().join(&path)).unwrap(), winners);
            assert_eq!(names_in(&root.path().join(round.to_string())), ["file"]);
        }
    }
}

#[test]
fn a_file_system_with_only_a_plain_rename_works() {
    fn refuse<const CODE: i32>(_: &Path, _: &Path) -> io::Result<()> {
        Err(io::Error::from_raw_os_error(CODE))
    }
    const PLAIN: &[Naming] = &[
        refuse::<{ libc::EINVAL }>,
        refuse::<{ libc::EPERM }>,
        refuse::<{ libc::ENOSYS }>,
        refuse::<{ libc::EOPNOTSUPP }>,
        NAMINGS[2],
    ];
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("file#1"), "from a killed process").unwrap();
    let directory = Directory::new(root.path(), PLAIN).unwrap();
    assert!(directory.create("file", |it| it.write_all(b"first")).unwrap());
    assert!(!directory.create("file", |it| it.write_all(b"second")).unwrap());
    assert_eq!(fs::read(root.path().join("file")).unwrap(), b"first");
    assert_eq!(names_in(root.path()), ["file"]);
}

#[tokio::test]
async fn a_full_disk_is_recognised_and_keeps_no_partial_file() {
    let root = tempfile::tempdir().unwrap();
    let store = Store::open(root.path().to_str().unwrap()).unwrap();
    let (bases, base) =
        (root.path().join("keyspaces/a/bases"), "0000000000000009-0000000000000001.db");
    fs::create_dir_all(&bases).unwrap();
    fs::write(bases.join(base), "complete").unwrap();
    fs::write(bases.join(format!("{base}#1")), "from a killed process").unwrap();
    let fill = |file: &mut File| {
        file.write_all(b"half")?;
        Err(io::Error::from_raw_os_error(libc::ENOSPC))
    };
    let written =
        store.create_in(store.directory.as_ref().unwrap(), "keyspaces/b/file", fill).await;
    assert!(matches!(written, Err(ArchiveError::Full(_))), "{written:?}");
    assert_eq!(names_in(&bases), [base]);
    assert!(names_in(&root.path().join("keyspaces/b")).is_empty());
}

#[tokio::test]
async fn a_claim_outlasts_the_loss_of_the_marker_at_any_step() {
    for lost_at in 0.. {
        let root = tempfile::tempdir().unwrap();
        let store = Store::open(root.path().to_str().unwrap()).unwrap();
        store.claim(7).await.unwrap();
        let mut claim = pin!(async {
            store.claim(7).await?;
            store.check_writes(7).await
        });
        let mut steps = 0;
        let claimed = poll_fn(|context| {
            if steps == lost_at {
                fs::remove_file(root.path().join(MARKER_PATH)).unwrap();
            }
            steps += 1;
            claim.as_mut().poll(context)
        });
        claimed.await.unwrap();
        if steps <= lost_at {
            return;
        }
    }
}
