#!/bin/bash
# Backups against a real S3 server. `cargo xtask suite s3-test` runs it in namespaces without a way out.
# usage: seaweedfs.sh KONTIKI      Needs weed, kubectl and ip on PATH.
set -euo pipefail
kontiki=$(readlink -f "$1")
dir=$(mktemp -d)
trap '[ $? = 0 ] || tail -n 20 ./*.log; rm -rf "$dir"' EXIT
cd "$dir"
unset "${!AWS_@}" HTTP_PROXY HTTPS_PROXY http_proxy https_proxy
export HOME=$dir
ip link set lo up

await() {
    local end=$((SECONDS + 120))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || { echo "timed out: $*"; return 1; }
        sleep 0.5
    done
}
# refused TEXT COMMAND…
refused() {
    if "${@:2}" >refused.log 2>&1; then echo "not refused: ${*:2}"; return 1; fi
    grep -- "$1" refused.log
}
serve() {
    export KUBECONFIG=$dir/$1/admin.kubeconfig
    "$kontiki" server --data-dir "$1" --name "$1" --address 127.0.0.1 "${@:2}" >>server.log 2>&1 &
    server=$!
}
stop() { kill $server; wait $server; }
# The backups in S3 whose names start with $1.
uploaded() { "$kontiki" backup list --data-dir one | grep -o "s3://backups/my/cluster/$1.*" || true; }
has_bucket() { echo 's3.bucket.create -name backups' | weed shell -master 127.0.0.1:9333; }

echo '{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
       "credentials": [{"accessKey": "id", "secretKey": "not-a-secret"}]}]}' >s3.json
printf '[default]\naws_access_key_id = id\naws_secret_access_key = not-a-secret\n' >credentials
echo 'correct horse' >passphrase
access=(--backup-s3-endpoint http://127.0.0.1:8333 --backup-passphrase-file passphrase)
flags=("${access[@]}" --backup-s3 s3://backups/my/cluster --backup-s3-credentials-file credentials)

echo "a server without credentials is refused"
refused 'no credentials for S3' "$kontiki" server --data-dir one --address 127.0.0.1 "${access[@]}" \
    --backup-s3 s3://backups

echo "a server without a passphrase is refused"
refused 'would leave this machine unencrypted' "$kontiki" server --data-dir one --address 127.0.0.1 \
    --backup-s3 s3://backups --backup-s3-credentials-file credentials

echo "while S3 is down, backups stay local and the failure is counted"
serve one "${flags[@]}" --backup-interval 3s --backup-retention 2
has_failed() { kubectl get --raw /metrics | grep '^kontiki_backup_failures_total [1-9]'; }
await has_failed
ls one/backups/scheduled-*
grep 'cannot upload' one/backup.json

echo "scheduled backups arrive and are pruned"
mkdir weed
weed server -dir weed -ip 127.0.0.1 -s3 -s3.config s3.json -master.telemetry=false -master.volumeSizeLimitMB 64 \
    -volume.max 30 -volume.minFreeSpace 0 >weed.log 2>&1 &
await has_bucket
has_some() { [ -n "$(uploaded scheduled)" ]; }
await has_some
oldest=$(uploaded scheduled | head -n 1)
is_pruned() { local now; now=$(uploaded scheduled); [ "$(wc -l <<<"$now")" = 2 ] && [[ $now != *$oldest* ]]; }
await is_pruned
stop

echo "a large backup goes in parts"
serve one "${flags[@]}" --backup-interval 0
await kubectl get serviceaccount default
head -c 700000 /dev/urandom >blob
for number in $(seq 20); do kubectl create configmap "blob-$number" --from-file blob >/dev/null; done
kubectl create secret generic password --from-literal word=swordfish
"$kontiki" backup save --data-dir one
[ "$(stat -c %s one/backups/manual-*)" -gt $((16 << 20)) ]
manual=$(uploaded manual)
stop

echo "wrong credentials and missing backups are named"
export AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=wrong
restore() { "$kontiki" backup restore --data-dir two --name two --address 127.0.0.1 --yes "${access[@]}" "$@"; }
refused 403 restore "$manual"
AWS_SECRET_ACCESS_KEY=not-a-secret
refused 'no backup at' restore s3://backups/other
[ ! -e two ]

echo "a new machine restores from a URL, and from a prefix"
restore "$manual"
restore s3://backups/my/cluster/ 2>&1 | grep -F "$manual"
serve two
await kubectl get serviceaccount default
[ "$(kubectl get secret password -o 'jsonpath={.data.word}' | base64 -d)" = swordfish ]
kubectl get configmap blob-20 -o 'jsonpath={.binaryData.blob}' | base64 -d | cmp - blob
stop

echo "the upload of a reinstalled machine neither prunes nor hides the backups of the lost cluster"
lost=$(uploaded scheduled)
mv one one.lost
serve one "${flags[@]}" --backup-interval 3s --backup-retention 1
await grep '"last_upload": "s3:' one/backup.json
stop
[ "$(uploaded scheduled | head -n "$(wc -l <<<"$lost")")" = "$lost" ]
refused 'of another cluster' restore s3://backups/my/cluster
echo ok
