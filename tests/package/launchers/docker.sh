#!/usr/bin/env bash
# Uses the image as `docker run` and `docker exec` use etcd's, and checks its tags.
set -euo pipefail
# shellcheck source=tests/package/pods.sh
source "$(dirname "$0")/../pods.sh"

[ -z "$(instruction ENTRYPOINT)" ] || fail "etcd's image has no entry point"
create_pod etcd 10.0.0.1
start_pod etcd "$(instruction CMD | jq -r '.[0]')"
await_pods etcd
variables=(ETCDCTL_API=3)
expect "is healthy" in_pod etcd /usr/local/bin/etcdctl endpoint health
expect OK in_pod etcd etcdctl put greeting hello
expect "Snapshot saved" in_pod etcd etcdctl snapshot save backup.db
expect '"revision":2' in_pod etcd /usr/local/bin/etcdutl snapshot status backup.db -w json
expect "Apache License" cat pods/etcd/usr/share/doc/etcdutl/go.etcd.io/etcd/etcdutl/v3/LICENSE

version=$( (exec_in_pod etcd etcdctl endpoint status -w json) | jq -er '.[0].Status.version')
expect "etcdutl version: $version" in_pod etcd etcdutl version
in_pod etcd corestone version | "$repository/tuning/container/tags.sh" >names
for tag in "v$version" "$version-0" "v$version-corestone(\.[0-9]+){3}"; do
    grep -qxE "corestone/etcd:$tag" names || fail "no tag $tag in $(cat names)"
done
