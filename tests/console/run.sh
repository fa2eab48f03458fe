#!/usr/bin/env bash
# Lints the web console, and drives it in headless Chromium against three members on loopback.
# Arguments go to `node --test`.
#
#   CORESTONE_TEST_BINARY       the server; the default is target/debug/corestone
#   CORESTONE_TEST_CHROMIUM     the browser; the default is `chromium` on the PATH
#   CORESTONE_TEST_SCREENSHOTS  a directory for screenshots; the default is to take none
#
# The tests of Kubernetes' objects need `kube-apiserver` on the PATH.
set -euo pipefail
root=$(realpath "$(dirname "$0")/../..")

CORESTONE_TEST_BINARY=$(realpath "${CORESTONE_TEST_BINARY:-$root/target/debug/corestone}")
CORESTONE_TEST_CHROMIUM=${CORESTONE_TEST_CHROMIUM:-$(command -v chromium)} ||
    { echo "install chromium, or set CORESTONE_TEST_CHROMIUM" >&2 && exit 1; }
# shellcheck source=tests/skip.sh
source "$root/tests/skip.sh"
CORESTONE_TEST_KUBE_APISERVER=$(command -v kube-apiserver) || skip "kube-apiserver is not on the PATH"
export CORESTONE_TEST_BINARY CORESTONE_TEST_CHROMIUM CORESTONE_TEST_KUBE_APISERVER

(cd "$root/tests/console" && npm ci --ignore-scripts --no-audit --no-fund --loglevel=error)
PATH="$root/tests/console/node_modules/.bin:$PATH"

# ESLint checks only files below the directory in which it runs.
cd "$root"
prettier --config tests/console/prettier.json --ignore-path tests/console/.gitignore \
    --log-level warn --check member/console 'tests/console/**/*.js'
eslint --config tests/console/eslint.config.js --max-warnings 0 member/console tests/console
tsc --project tests/console
node --test --test-reporter=spec "$@" tests/console/console.test.js
