//! The releases in `tests/releases.txt`, for the tests of their files and of the last one's program.

use std::path::PathBuf;

use crate::skip;

/// A release of corestone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// The name, such as `0.2.1`.
    pub name: &'static str,
    /// The commit, abbreviated.
    pub commit: &'static str,
    /// The highest cluster version that it supports.
    pub cluster_version: u64,
}

impl Release {
    /// Every release, oldest first.
    pub fn all() -> Vec<Release> {
        let lines = include_str!("../../releases.txt").lines();
        let parse = |line: &'static str| match line.split(' ').collect::<Vec<_>>()[..] {
            [name, commit, version] => {
                Release { name, commit, cluster_version: version.parse().expect("a number") }
            }
            _ => panic!("tests/releases.txt needs a name, a commit and a version in {line:?}"),
        };
        lines.filter(|line| !line.starts_with('#')).map(parse).collect()
    }

    /// The release from which users upgrade to this tree.
    pub fn last() -> Release {
        Release::all().pop().expect("there is a release")
    }

    /// Its program, `corestone-NAME` in the directory `CORESTONE_TEST_RELEASES`. If that is missing,
    /// this has reported a skip.
    #[track_caller]
    pub fn binary(self) -> Option<PathBuf> {
        let directory = std::env::var_os("CORESTONE_TEST_RELEASES").map(PathBuf::from);
        let path = directory.map(|it| it.join(format!("corestone-{}", self.name)));
        let found = path.filter(|path| path.is_file());
        if found.is_none() {
            skip(&format!("release {} is not built", self.name));
        }
        found
    }
}
