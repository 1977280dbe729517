#!/usr/bin/env bash
# Records data directories that PROGRAM writes, and what it answers about them.
# `cargo xtask generate fixtures` runs it as root.
#
# usage: record.sh FORMAT PROGRAM [FOLDER]
#
# Each archive unpacks to /srv, because volumes are stored with absolute paths. Its file `answers` has a line for each
# query: the client's arguments, a tab, and the answer in JSON. Only flags that every release has may be used here.
set -euo pipefail
format=$1 program=$(realpath "$2") here=$(dirname "$(realpath "$0")")
out=$here/fixtures/${3:-format-$format}

if [ -z "${RECORDING:-}" ]; then
    [ ! -e "$out" ] || { echo "$out exists, and a recorded format never changes" >&2; exit 1; }
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    RECORDING=$work unshare --net --mount --uts "$0" "$@"
    mv "$work/out" "$out"
    exit
fi

work=$RECORDING
mkdir "$work/out" "$work/srv" "$work/image"
mount --bind "$work/srv" /srv
ip link set lo up
# Keeps the names of this machine out of the data.
hostname fixture
touch "$work/empty"
for file in /etc/hosts /etc/resolv.conf /etc/machine-id; do [ ! -e $file ] || mount --bind "$work/empty" $file; done
export HOME=$work ETCDCTL_API=3 KUBECONFIG=/srv/admin.kubeconfig
trap 'jobs -p | xargs --no-run-if-empty kill || true; wait' EXIT

start() { "$program" "$@" >>"$work/log" 2>&1 & }
crash() { kill -9 "$@"; wait "$@" 2>/dev/null || true; }

await() {
    for _ in $(seq 600); do
        "$@" >/dev/null 2>&1 && return
        sleep 0.1
    done
    tail -n 30 "$work/log" >&2
    "$@"
}

query() {
    local answer
    answer=$("$@" | tr -d '\n')
    printf '%s\t%s\n' "${*:2}" "$answer" >>/srv/answers
}

pack() {
    rm -rf /srv/tools /srv/dev/logs
    tar --create --sparse --hole-detection=raw --xattrs --numeric-owner -C /srv . | gzip -9n >"$work/out/$1.tar.gz"
    find /srv -mindepth 1 -delete
}

# The ports lie below the ephemeral range, and differ between formats, whose tests run side by side.
port() { echo $((20000 + 100 * format + $1)); }
url() { echo "http://127.0.0.1:$(port "$1")"; }

gates=()
[ "$format" -lt 4 ] || gates=(--feature-gates=LeaseCheckpoint=true)

has_checkpoint() {
    for i in 1 2 3; do busybox wget -Y off -qO- "$(url $i)/metrics"; done | grep 'type="LeaseCheckpoint"'
}
await_checkpoint() { [ "$format" -lt 4 ] || await has_checkpoint; }

members() {
    pids=()
    for i in 1 2 3; do
        start store --name "m$i" --data-dir "/srv/m$i" --initial-cluster "m1=$(url 11),m2=$(url 12),m3=$(url 13)" \
            --listen-client-urls "$(url $i)" --advertise-client-urls "$(url $i)" \
            --listen-peer-urls "$(url 1$i)" --initial-advertise-peer-urls "$(url 1$i)" --bcrypt-cost 4 "${gates[@]}"
        pids+=($!)
    done
    for i in 1 2 3; do await etcdctl --endpoints "$(url $i)" get ready; done
}

record_store() {
    etcd() { etcdctl --endpoints "$(url 1)" "$@"; }
    members
    for value in 1 2 3 4; do etcd put history "$value"; done
    etcd put deleted once
    etcd del deleted
    etcd compact 3
    lease=$(etcd lease grant 1000000 | cut -d' ' -f2)
    etcd put leased early --lease "$lease"
    await_checkpoint
    etcd user add root:root
    etcd user grant-role root root
    # A clean stop flushes the state. What follows is only in the log.
    kill "${pids[@]}"
    wait "${pids[@]}" || true
    members
    etcd put history 5
    printf '\377\000binary' | etcd put tail/binary
    printf 'value("history") = "5"\n\nput tail/a 1\nput tail/b 2\n\n\n' | etcd txn
    etcd put tail/leased late --lease "$lease"
    await_checkpoint
    etcd role add reader
    etcd role grant-permission reader read tail/ --prefix
    etcd user add alice:secret
    etcd user grant-role alice reader
    etcd auth enable
    for revision in 3 4 6 7 0; do query etcd --user root:root -w json get --from-key a --rev $revision; done
    query etcd --user root:root -w json lease timetolive "$lease" --keys
    query etcd --user root:root -w json role get reader
    query etcd --user root:root -w json user get alice
    query etcd --user alice:secret -w json get --prefix tail/
    crash "${pids[@]}"
    pack store
}

# The image has no program, so that the archives hold nothing of other projects. Pods mount busybox from /srv/tools.
prepare_cluster() {
    echo "hello from format $format" >"$work/image/greeting"
    tar --create --numeric-owner --file "$work/image.tar" -C "$work/image" greeting
    mkdir /srv/tools
    cp /bin/busybox /srv/tools/
    for since in $(seq "$format"); do
        [ ! -e "$here/objects/since-$since.yaml" ] || cat "$here/objects/since-$since.yaml"
    done >/srv/objects.yaml
}

has_written() { kubectl logs "$1" | grep wrote; }

fill_cluster() {
    await kubectl get serviceaccount/default "node/${1:-node-1}"
    # A custom resource needs its definition to be established.
    await kubectl apply --validate=false --filename /srv/objects.yaml
    for pod in $(kubectl get pods --selector keeps=data --output name); do await has_written "$pod"; done
    query kubectl get --filename /srv/objects.yaml --output json
}

record_server() {
    prepare_cluster
    # Under its plain name, the server would take /srv for its disk, and leave /srv.mounted on the host.
    start server --name first --data-dir /srv/tools/../server \
        --kubeconfig $KUBECONFIG --api-listen "127.0.0.1:$(port 23)" \
        --listen-client-urls "$(url 21)" --advertise-client-urls "$(url 21)" \
        --listen-peer-urls "$(url 22)" --initial-advertise-peer-urls "$(url 22)"
    server=$!
    await kubectl get namespaces
    (cd "$work" && "$program" kubeconfig --etcd-servers "$(url 21)" --servers "https://127.0.0.1:$(port 23)" \
        --node node-1 --out /srv/agent.kubeconfig)
    agent=(node-agent --node-name node-1 --kubeconfig /srv/agent.kubeconfig --data-dir /srv/agent --address 127.0.0.1
        --run-dir "/run/kontiki-record-$$" --cgroup-parent "kontiki-record-$$" --lease-renew 1)
    start "${agent[@]}" --image "greeter=$work/image.tar" --remove-pods-at-exit
    fill_cluster
    crash $server
    kill $!
    wait
    rm -rf "/run/kontiki-record-$$"
    pack server
}

record_dev() {
    prepare_cluster
    KUBECONFIG=/srv/dev/admin.kubeconfig
    start dev --data-dir /srv/dev --agents 1 --client-port "$(port 30)" --api-port "$(port 40)" \
        --image "greeter=$work/image.tar"
    fill_cluster
    kill $!
    wait
    pack dev
}

# A line for each subcommand and each of its flags.
record_flags() {
    local help
    help=$("$program" "$@" --help 2>&1)
    [[ $help != *--help-all* ]] || help=$("$program" "$@" --help-all)
    sed -nE "s/^ {2,6}(-[a-zA-Z], )?(--[a-z0-9-]+).*/kontiki ${*:+$* }\2/p" <<<"$help"

    # The program's own help has its commands in groups.
    for command in $(sed -nE '/^(Commands|Start a cluster):/,/^Options:/s/^  ([a-z][a-z-]*).*/\1/p' <<<"$help"); do
        [ "$command" = help ] || record_flags "$@" "$command"
    done
}

record_store >/dev/null
# Format 4 differs only in the store, so its other archives would repeat those of format 3.
if [ "$format" -ne 4 ]; then
    record_server
    record_dev
    # shellcheck source=tests/compatibility/record-cluster.sh
    [ "$format" -lt 3 ] || . "$here/record-cluster.sh"
fi
record_flags | grep -vE -- '--(help|version)$' | LC_ALL=C sort -u | gzip -9n >"$work/out/flags.gz"
