#!/usr/bin/env bash
# Runs the commands of the manual's sections Start, Move from etcd and Recover, and checks their output.
#
#   tests/manual/run.sh [SCENARIO...]
#
#   CORESTONE_TEST_BINARY  the server; the default is target/debug/corestone
#   CORESTONE_TEST_ETCD    etcd 3.7, with its etcdctl and etcdutl beside it
#
# It needs root, and the programs that are listed below.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")
# shellcheck source=tests/skip.sh
source "$root/tests/skip.sh"

[ -n "${CORESTONE_TEST_ETCD:-}" ] || { skip "CORESTONE_TEST_ETCD is not set" && exit 0; }
for program in python3 ip curl openssl kube-apiserver kubectl; do
    command -v "$program" >/dev/null || { skip "$program is not on the PATH" && exit 0; }
done
unshare --net --mount --pid --fork true || { skip "namespaces are unavailable" && exit 0; }

CORESTONE_TEST_BINARY=$(realpath -e "${CORESTONE_TEST_BINARY:-$root/target/debug/corestone}")
CORESTONE_TEST_ETCD=$(realpath -e "$CORESTONE_TEST_ETCD")
export CORESTONE_TEST_BINARY CORESTONE_TEST_ETCD PYTHONPATH=$root/docs/site PYTHONDONTWRITEBYTECODE=1
python3 -m doctest "$root/tests/manual/examples.py"
exec python3 "$root/tests/manual/main.py" "$@"
