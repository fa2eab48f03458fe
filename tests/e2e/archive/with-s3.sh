#!/usr/bin/env bash
# Runs a command with a SeaweedFS server on loopback, for the tests that back up to S3:
#   tests/e2e/archive/with-s3.sh WEED cargo test --workspace --test archive s3
# WEED is SeaweedFS's program. Requires curl. The server uses the ports 9461 to 9464 and 19461 to 19464.
# It starts in seconds, but holds most writes back for its first 15 s.
set -euo pipefail
weed=$1
shift
work=$(mktemp -d)
key=corestone-test-key secret=corestone-test-secret
export CORESTONE_TEST_S3_ENDPOINT=http://127.0.0.1:9464

cat >"$work/s3.json" <<END
{"identities": [{"name": "test", "actions": ["Admin", "Read", "List", "Write"],
  "credentials": [{"accessKey": "$key", "secretKey": "$secret"}]}]}
END
env -i -C "$work" TMPDIR="$work" "$(realpath "$(command -v "$weed")")" server -dir="$work" \
    -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.peers=none \
    -master.port=9461 -master.volumeSizeLimitMB=64 \
    -volume.port=9462 -volume.max=32 -volume.minFreeSpace=100MiB \
    -filer.port=9463 -filer.localSocket="$work/filer.sock" \
    -s3 -s3.port=9464 -s3.port.iceberg=0 -s3.localSocket="$work/s3.sock" -s3.config="$work/s3.json" \
    >"$work/log" 2>&1 &
server=$!
finish() {
    { kill -9 $server && wait $server; } 2>/dev/null || true
    # No flag moves these sockets.
    rm -rf "$work" /tmp/seaweedfs-{master,volume,filer,s3}-grpc-1946[1-4].sock
}
trap finish EXIT

put() {
    curl --silent --fail --max-time 10 --noproxy '*' --output /dev/null --request PUT --data '' \
        --aws-sigv4 aws:amz:us-east-1:s3 --user "$key:$secret" \
        --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$CORESTONE_TEST_S3_ENDPOINT/$1"
}
until put corestone-test; do
    if [ 60 -lt $SECONDS ] || ! kill -0 $server; then
        tail -n 20 "$work/log" >&2
        echo "SeaweedFS did not start" >&2
        exit 1
    fi
    sleep 0.2
done
"$@"
