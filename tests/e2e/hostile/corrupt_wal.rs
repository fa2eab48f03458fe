//! Tests how a single member starts after its WAL was corrupted or truncated.
//!
//! The WAL is a sequence of frames, each one checksummed disk write. A torn last frame is normal
//! after a crash, and recovery must succeed. If a synced frame is corrupt, the member must refuse
//! to start and leave its files unchanged.
//!
//! Source: docs/format/wal.md.

use std::path::Path;

use kit::process::wal_frames::{Frame, flip, newest_segment, wait_for_idle_frame};
use kit::process::{Member, Program};

use crate::directory::{refused, tree};
use crate::witness::Witness;

/// Tears the last frame, which holds no acknowledged write, in three ways. Recovery must succeed.
pub fn tail(program: &Program) {
    let mut member = Member::start(program, &[]);
    let mut witness = Witness::start(&member);
    for tear in [Tear::Zeros, Tear::Noise, Tear::Flip] {
        wait_for_idle_frame(&member);
        member.kill();
        let (segment, frames) = newest_segment(&member);
        let last = frames.last().unwrap();
        assert!(last.is_cover, "an idle WAL ends with a cover frame");
        tear.apply(&segment, last);
        member.restart();
        witness.check(&mut member);
    }
}

enum Tear {
    Zeros,
    Noise,
    Flip,
}

impl Tear {
    fn apply(&self, segment: &Path, frame: &Frame) {
        use std::os::unix::fs::FileExt;
        let file = std::fs::File::options().write(true).open(segment).unwrap();
        let size = usize::try_from(frame.size).unwrap();
        match self {
            Tear::Zeros => file.write_all_at(&vec![0; size], frame.offset).unwrap(),
            Tear::Noise => {
                let noise: Vec<u8> = (0..size).map(|at| (at * 31 % 251) as u8).collect();
                file.write_all_at(&noise, frame.offset).unwrap();
            }
            Tear::Flip => {
                flip(segment, frame.offset + 40);
                flip(segment, frame.offset + frame.size - 96 + 40);
            }
        }
    }
}

/// Corrupts a synced frame or truncates its segment. The member refuses to start and changes
/// nothing, and has all its data once the file is restored. A crash never shortens a segment, so a
/// short one may have lost any number of frames.
pub fn middle(program: &Program) {
    let mut member = Member::start(program, &[]);
    let mut witness = Witness::start(&member);
    wait_for_idle_frame(&member);
    member.kill();
    let (segment, frames) = newest_segment(&member);
    let with_payload: Vec<&Frame> = frames.iter().filter(|one| one.has_entries).collect();
    let middle = with_payload[with_payload.len() / 2];
    let intact = std::fs::read(&segment).unwrap();
    let corruptions: [(&str, &dyn Fn()); 3] = [
        ("a flipped byte in a payload", &|| {
            flip(&segment, middle.offset + middle.payload_offset + middle.payload_size / 2);
        }),
        ("a lost block", &|| {
            use std::os::unix::fs::FileExt;
            let file = std::fs::File::options().write(true).open(&segment).unwrap();
            file.write_all_at(&[0; 4096], middle.offset).unwrap();
        }),
        ("a cut file", &|| {
            let file = std::fs::File::options().write(true).open(&segment).unwrap();
            file.set_len(middle.offset).unwrap();
        }),
    ];
    for (what, corrupt) in corruptions {
        corrupt();
        let before = contents(&member);
        let log = refused(&mut member);
        let is_clear = log.contains("WAL") && log.contains(r#""level":"error""#);
        assert!(is_clear, "{what}: {log}");
        assert_eq!(contents(&member), before, "{what}: a refused start changed something");
        std::fs::write(&segment, &intact).unwrap();
    }
    member.restart();
    witness.check(&mut member);
}

/// The contents of each file by name, except the lock file, to which each process writes its ID.
fn contents(member: &Member) -> Vec<(String, Vec<u8>)> {
    let files = tree(&member.data_directory()).into_iter();
    let files = files.filter(|(name, _)| !name.ends_with("/lock"));
    files.map(|(name, (content, _))| (name, content)).collect()
}
