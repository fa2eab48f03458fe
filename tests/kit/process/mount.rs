//! Mounts file systems for tests that need a small, full or read-only disk. Requires root.

use std::path::{Path, PathBuf};
use std::process::Command;

use super::installed;
use crate::skip;

/// A mount that is unmounted on drop.
pub struct Mount {
    path: PathBuf,
}

impl Mount {
    /// Runs `mount ARGUMENTS PATH`. If that fails, reports a skip and returns `None`.
    pub fn make(arguments: &[&str], path: &Path) -> Option<Mount> {
        let output = Command::new(installed("mount")?).args(arguments).arg(path).output();
        let output = output.expect("mount can be started");
        if output.status.success() {
            return Some(Mount { path: path.to_path_buf() });
        }
        print!("{}", String::from_utf8_lossy(&output.stderr));
        match arguments {
            ["-t", file_system, ..] => skip(&format!("{file_system} cannot be mounted")),
            _ => skip("mounts are not permitted"),
        }
        None
    }

    /// Takes over a mount that another program makes at `path`.
    pub fn adopt(path: &Path) -> Mount {
        Mount { path: path.to_path_buf() }
    }

    /// Mounts a tmpfs. `size` is in `mount`'s syntax, such as `400m`.
    pub fn tmpfs(size: &str, path: &Path) -> Option<Mount> {
        Mount::make(&["-t", "tmpfs", "-o", &format!("size={size}"), "corestone"], path)
    }

    /// Formats a new sparse `image` of `size_bytes` as `file_system` and mounts it through a loop device.
    ///
    /// # Panics
    /// When the image cannot be created or formatted.
    pub fn formatted(
        file_system: &str,
        size_bytes: u64,
        image: &Path,
        path: &Path,
    ) -> Option<Mount> {
        let created = std::fs::File::create(image).and_then(|file| file.set_len(size_bytes));
        created.expect("a sparse file can be created");
        let mkfs = installed(&format!("mkfs.{file_system}"))?;
        let made = Command::new(mkfs).arg("-q").arg(image).output().expect("mkfs can be started");
        assert!(made.status.success(), "{made:?}");
        Mount::make(&["-t", file_system, "-o", "loop", &image.to_string_lossy()], path)
    }

    /// Mounts a file system image through a loop device.
    pub fn image(image: &Path, path: &Path) -> Option<Mount> {
        Mount::make(&["-o", "loop", &image.to_string_lossy()], path)
    }

    /// Remounts with other options.
    ///
    /// # Panics
    /// If `mount` fails.
    pub fn change(&self, options: &str) {
        let status = Command::new("mount").args(["-o", options]).arg(&self.path).status();
        assert!(status.is_ok_and(|status| status.success()), "remount with {options}");
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // Unmount lazily, because the process that used the mount may still be exiting.
        let _ = Command::new("umount").arg("--lazy").arg(&self.path).status();
    }
}
