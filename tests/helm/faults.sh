#!/usr/bin/env bash
# Checks that lost volumes, missing pods and mistakes neither lose data nor create a second cluster.
set -euo pipefail
# shellcheck source=tests/helm/harness/release.sh
source "$(dirname "$0")/harness/release.sh"

container_ids() {
    kubectl get pod "$1" -o 'jsonpath={.status.containerStatuses[*].containerID}'
}

step "the hook passes before an installation, without its secrets"
helm template db "$chart" -f node-values.yaml --set tls.issuerRef.name=ca -s templates/hook.yaml 2>/dev/null |
    quietly kubectl create -f -
quietly kubectl wait jobs --all --for condition=complete --timeout 4m

step "a wrong cluster domain is named"
install_release --set clusterDomain=cluster.test
for pod in db-{0,1}; do await_log "$pod.prepare" clusterDomain; done
uninstall_release

step "no bootstrap while it is forbidden, or while a pod is missing"
# This gives the absent pods an address, which must not prevent the bootstrap.
quietly getent hosts db-6.db-peers.test.svc.cluster.local.wildcard
echo "search wildcard" >pods-resolv.conf
install_release --set allowBootstrap=false
await_log db-0.prepare "allowBootstrap"
uninstall_release
hold_pods db-2
install_release
await_log db-0.prepare "db-2 may hold data"
is_empty db-0
start_pods db-2
await_members 3
quietly grep wildcard "/proc/$(pid_of db-0)/root/etc/resolv.conf"
: >pods-resolv.conf
quietly ctl keyspace create orders --shards 2
start_writer default orders
check_writes

step "kubectl scale adds no member"
quietly kubectl scale statefulset db --replicas 4
await_log db-3.prepare "scale it with Helm"
refused "cannot start" inside db-3.prepare --data-dir /var/lib/corestone/data --initial-cluster-state=existing
is_empty db-3
quietly kubectl scale statefulset db --replicas 3
await_members 3

step "a hook that cannot reach the members refuses, unless it is overridden"
nft -f - <<END
table bridge members_only {
    chain forward {
        type filter hook forward priority 0
        ip saddr != {$(kubectl get pod db-{0,1,2} -o 'jsonpath={..podIP}' | tr ' ' ,)} tcp dport 2379-2382 drop
    }
}
END
refused_by_hook "skipUpgradeCheck=true.*--no-hooks" image.tag=second
quietly upgrade --set skipUpgradeCheck=true
nft delete table bridge members_only
quietly upgrade --set skipUpgradeCheck=false

step "no eviction, update or scale-down while a member is down"
stop_pods db-0
refused_by_hook "would lose its quorum if db-2 restarted" image.tag=second
refused_by_hook "needs db-0 before it can shrink" replicas=1
same "the ready pods and the allowed disruptions" "2 0" \
    "$(kubectl get pdb db -o "jsonpath={.status['currentHealthy','disruptionsAllowed']}")"
refused "disruption budget" evict db-1
check_pause default 5

step "a join that was interrupted after it had added the learner, under a NOSPACE alarm"
quietly curl --fail --max-time 60 "http://$endpoint/v3/maintenance/alarm" \
    -d '{"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": 1}'
refused "space exceeded" client put key value
quietly client member remove "$(client member list | awk -F ', ' '$3 == "db-0" {print $1}')"
await client member add db-0 --learner --peer-urls http://db-0.db-peers.test.svc.cluster.local:2380
volume=$(volume_of data-db-0)
install -d -o 65532 "$volume/pod-scratch"
mv "$volume/data" "$volume/pod-scratch"
start_pods db-0
await_log db-0.prepare "removed member"
await is_rolled_out 3
quietly ctl alarm disarm
await_members 3
check_writes_after_outage
stop_writer
quietly ctl cluster check --wait 2m

step "two volumes are lost while the third pod is cut off"
refused "only 0 of 3 voters" inside db-2.corestone pod force-new-cluster
before=$(container_ids db-2) link=$(link_of db-2)
ip link set "$link" down
abruptly lose_volumes db-0 db-1
await_log db-0.prepare "db-2 may hold data: no member responds"
ip link set "$link" up
await_log db-0.prepare "db-2: etcdserver: no leader"
await_log db-1.prepare "db-2: etcdserver: no leader"
# A release without a quorum can still be changed.
quietly upgrade --set networkPolicy.enabled=false
is_empty db-0
is_empty db-1
liveness=$(kubectl get pod db-2 -o 'jsonpath={.spec.containers[0].livenessProbe.httpGet.path}')
quietly curl --fail --max-time 60 "http://db-2.db-peers.test.svc.cluster.local:2381$liveness"
same "the survivor's containers" "$before" "$(container_ids db-2)"

step "no scale-down to an empty pod while the data's pod is pending"
quietly inside db-2.corestone pod force-new-cluster
request=$(volume_of data-db-2)/data/force-new-cluster
cp -p "$request" request
stop_pods db-1 db-2
refused_by_hook "cannot reach a quorum" replicas=1
is_empty db-0

step "force a new cluster from the survivor, although an empty pod reports late"
start_pods db-2
await_log db-2.prepare "waiting: only 1 of 3 voters"
start_pods db-1
await_members 3
start_writer default orders
check_writes

step "a request that was left behind does not split the cluster"
cp -p request "$request"
stop_pods db-2
abruptly lose_volumes db-0
await_log db-0.prepare "cannot reach a quorum"
start_pods db-2
await_log db-2.prepare "not forcing a new cluster: only 1 of 3 voters"
await_members 3
[ ! -e "$request" ] || fail "the request was kept"
check_writes_after_outage

step "scale to 1, and install 3 over the removed members' volumes"
# `kubectl scale` has become the owner of that field.
quietly upgrade --set replicas=1 --force-conflicts
await_members 1
check_writes
uninstall_release
touch -d '2 hours ago' request
cp -p request "$request"
install_release
await_log db-2.prepare "the request has expired"
await_members 3
check_writes_after_outage
stop_writer

step "start from a backup file, beside the old cluster's volumes"
save_backup saved.db
uninstall_release
quietly kubectl delete pvc data-db-0
install_release -f "$here/values/single.yaml"
await_members 1
quietly upgrade --set replicas=3
await_log db-1.prepare "this volume belongs to cluster"
await_log db-2.prepare "this volume belongs to cluster"
lose_volumes db-1 db-2
await_members 3
keyspaces=(default)
check_writes

step "turn authentication on later, and clear the values of the restore"
quietly upgrade --set auth.secret=root \
    --set-json 'restore={"file":"","archive":"","moment":"--latest","claim":"","envSecret":""}'
await_log db-2.promote "authentication is off"
quietly ctl user add "root:$password"
quietly ctl user grant-role root root
quietly ctl auth enable
await_members 3
check_writes
! grep -q restore <(kubectl get pod db-0 -o yaml) || fail "the pod still names the backup"

step "a refused login is not an outage"
quietly kubectl create secret generic wrong --from-literal password=wrong
refused_by_hook "authentication failed" auth.secret=wrong
refused_by_hook "cannot read" auth.secret=missing

step "a refused certificate is not an outage, and a bundle lets the CA change"
uninstall_release
delete_volumes
mkdir next
(
    cd next
    quietly "${new_certificate[@]}" -subj /CN=next -keyout ca.key -out ca.crt
    certify members db-peers 'DNS:*.db-peers.test.svc.cluster.local'
)
quietly kubectl create secret generic next --from-file next/members
quietly kubectl create configmap both --from-literal "ca.crt=$(cat ca.crt next/ca.crt)"
install_release --set tls.secret=members,tls.clientCertAuth=true
await_members 3
refused_by_hook "invalid peer certificate" tls.secret=next
refused_by_hook "Check the secrets" tls.secret=next,tls.caBundle=both
for setting in tls.caBundle=both tls.secret=next; do
    quietly upgrade --set "$setting"
    await_members 3
done
