//! Parses a process's table of mounts. `procfs` would refuse the whole table for one path that is not UTF-8,
//! and keeps the escapes in paths.
//!
//! Source: proc_pid_mountinfo(5).

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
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

/// Parses a `mountinfo` file in /proc, whose paths may have any bytes. Skips lines that are malformed.
pub fn parse(mountinfo: impl AsRef<[u8]>) -> Vec<Mount> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let parse_line = |line: &[u8]| {
        let fields: Vec<_> = line.split(|byte| *byte == b' ').collect();
        let (mount, rest) = fields.split_at(fields.iter().position(|it| *it == b"-")?);
        let [_, _, device, root, point, own_options, ..] = *mount else { return None };
        let [_, kind, source, shared_options, ..] = *rest else { return None };
        let options = [own_options, shared_options].join(&b',');
        Some(Mount {
            device: text(device),
            root: unescaped(root),
            point: unescaped(point),
            kind: text(kind),
            source: unescaped(source),
            options: options.split(|byte| *byte == b',').map(text).collect(),
        })
    };
    mountinfo.as_ref().split(|byte| *byte == b'\n').filter_map(parse_line).collect()
}

/// The kernel writes white space and backslashes in a mount's paths as octal escapes.
fn unescaped(mut path: &[u8]) -> PathBuf {
    let octal = |digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok();
    let mut bytes = Vec::new();
    while let [first, rest @ ..] = path {
        let escaped = rest.get(..3).filter(|_| *first == b'\\').and_then(octal);
        bytes.push(escaped.unwrap_or(*first));
        path = if escaped.is_some() { &rest[3..] } else { rest };
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_may_have_any_bytes() {
        let mounts =
            parse(b"1 0 8:1 / /caf\xe9 rw - ext4 a rw\n2 1 8:2 / /my\\040data rw - xfs b rw");
        let points = mounts.iter().map(|mount| mount.point.as_os_str().as_encoded_bytes());
        assert!(points.eq([&b"/caf\xe9"[..], b"/my data"]));
    }
}
