"""The examples that no scenario runs: how each begins, the reason, and the test that covers it."""

NOT_RUN = {
    "cargo install --locked --path server": (
        "A release build takes minutes. `.ci/nightly install` runs the command."
    ),
    "sudo apt install ./target/dist/corestone_*.deb": (
        "It needs systemd. tests/package/debian.sh installs the package and runs its unit's command."
    ),
    "sudo tar -x -f corestone-*-linux-*.tar.gz": (
        "It needs systemd. `tests/package/run.sh tarball` only unpacks the file and runs its program."
    ),
    "_etcd-server._tcp.example.com.": (
        "These are DNS records. tests/e2e/operations/launchers/dns.rs starts members from such records."
    ),
}
