//! Parses a process's table of mounts.
//!
//! Source: proc_pid_mountinfo(5).

use std::path::PathBuf;

/// One mounted file system, or one mounted part of it.
#[derive(Clone, Debug)]
pub struct Mount {
    /// The device number, as `MAJOR:MINOR`.
    pub device: String,
    /// The directory of the file system that is mounted.
    pub root: PathBuf,
    /// Where it is mounted.
    pub point: PathBuf,
    /// The type of the file system, such as `ext4`.
    pub kind: String,
    /// What was mounted, such as `/dev/sda1`.
    pub source: PathBuf,
    /// The options of the mount, then those of the file system.
    pub options: Vec<String>,
}

impl Mount {
    /// Whether the mount or its file system has this option.
    pub fn has_option(&self, wanted: &str) -> bool {
        self.options.iter().any(|option| option == wanted)
    }
}

/// Parses the text of a `mountinfo` file in /proc, and skips lines that are malformed.
pub fn parse(mountinfo: &str) -> Vec<Mount> {
    let parse_line = |line: &str| {
        let (mount, file_system) = line.split_once(" - ")?;
        let (mut mount, mut file_system) = (mount.split(' ').skip(2), file_system.split(' '));
        Some(Mount {
            device: mount.next()?.to_owned(),
            root: unescaped(mount.next()?),
            point: unescaped(mount.next()?),
            kind: file_system.next()?.to_owned(),
            source: unescaped(file_system.next()?),
            options: [mount.next()?, file_system.next()?]
                .iter()
                .flat_map(|list| list.split(',').map(str::to_owned))
                .collect(),
        })
    };
    mountinfo.lines().filter_map(parse_line).collect()
}

/// The kernel writes white space and backslashes in a mount's paths as octal escapes.
fn unescaped(path: &str) -> PathBuf {
    let spaced = path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n");
    spaced.replace("\\134", "\\").into()
}
