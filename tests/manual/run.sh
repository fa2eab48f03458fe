#!/usr/bin/env bash
# Runs the commands of the manual's pages that examples.py lists, and checks their output.
#
#   tests/manual/run.sh [SCENARIO...]
#
#   CORESTONE_TEST_BINARY    the server; the default is target/debug/corestone
#   CORESTONE_TEST_ETCD      etcd 3.7, with its etcdctl and etcdutl beside it
#   CORESTONE_TEST_RELEASES  a directory with the last release's server, as corestone-VERSION
#
# It needs root, and the programs that are listed below.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
# shellcheck source=tests/skip.sh
source "$root/tests/skip.sh"

[ -n "${CORESTONE_TEST_ETCD:-}" ] || { skip "CORESTONE_TEST_ETCD is not set" && exit 0; }
[ -n "${CORESTONE_TEST_RELEASES:-}" ] || { skip "CORESTONE_TEST_RELEASES is not set" && exit 0; }
programs=(python3 ip curl openssl)
[ $# -gt 0 ] || programs+=(kube-apiserver kubectl)
for program in "${programs[@]}"; do
    command -v "$program" >/dev/null || { skip "$program is not on the PATH" && exit 0; }
done
unshare --net --mount --pid --fork true || { skip "namespaces are unavailable" && exit 0; }

CORESTONE_TEST_BINARY=$(realpath -e "${CORESTONE_TEST_BINARY:-$root/target/debug/corestone}")
CORESTONE_TEST_ETCD=$(realpath -e "$CORESTONE_TEST_ETCD")
export CORESTONE_TEST_BINARY CORESTONE_TEST_ETCD PYTHONPATH=$root/docs/site PYTHONDONTWRITEBYTECODE=1
python3 -m doctest "$root/tests/manual/examples.py"
exec python3 "$root/tests/manual/main.py" "$@"
