//! Determines the commit that `corestone --version` names, and passes it to the compiler as
//! `CORESTONE_GIT_SHA`. The first of these sources that has a commit wins: that environment
//! variable, the file that `cargo package` adds, and git.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=CORESTONE_GIT_SHA");
    let given = std::env::var("CORESTONE_GIT_SHA").ok().filter(|commit| !commit.is_empty());
    let commit = given.or_else(commit_of_package).or_else(commit_of_checkout);
    let short = commit.map(|commit| commit.chars().take(12).collect::<String>());
    println!("cargo::rustc-env=CORESTONE_GIT_SHA={}", short.as_deref().unwrap_or("unknown"));
}

fn commit_of_package() -> Option<String> {
    let text = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let (_, rest) = text.split_once("\"sha1\"")?;
    rest.split('"').nth(1).map(str::to_owned)
}

fn commit_of_checkout() -> Option<String> {
    // Sources that were unpacked inside some other repository must not name its commit.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    let branch = git(&["symbolic-ref", "HEAD"]);
    for name in ["HEAD", "logs/HEAD", "packed-refs"].into_iter().chain(branch.as_deref()) {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo would rebuild every time for a file that does not exist.
        if std::path::Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
