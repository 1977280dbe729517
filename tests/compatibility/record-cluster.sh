# shellcheck shell=bash
# A part of record.sh: three machines with `kontiki up`, after an operator has worked on them.
#
# Their addresses and directories are those of tests/support/machines.rs.
: "${program:?}" "${work:?}"

names=(first second third)
declare -A init
# Certificates would expire after a year, and the fixture with them. Their authorities last for ten.
lifetime_s=$((9 * 365 * 24 * 3600))

on() { nsenter --target "${init[$1]}" --net --mount --uts --pid -- "${@:2}"; }
kontiki() { on first "$program" "$@"; }

# Ends all processes of the machines, and removes the cgroups of their pods.
power_off() {
    for name in "${!init[@]}"; do
        on "$name" "$program" reset --keep-data --yes || true
        kill -9 "${init[$name]}"
        unset "init[$name]"
    done
}

boot() {
    local name=$1 address=$2 power
    mkdir -p "/srv/$name/lib"

    # shellcheck disable=SC2016
    unshare --net --mount --uts --pid --fork --kill-child --mount-proc sh -ec '
        hostname "$0"; mount --bind "/srv/$0/lib" /var/lib; mount -t tmpfs none /var/log; mount -t tmpfs none /run
        touch "$1/$0.up"; while true; do sleep 1000 & wait; done' "$name" "$work" &
    power=$!
    await test -e "$work/$name.up"
    init[$name]=$(tr -d ' ' <"/proc/$power/task/$power/children")

    ip link add "$name" up master bridge type veth peer name eth0 netns "${init[$name]}"
    on "$name" sh -ec "ip link set lo up; ip link set eth0 up; ip address add $address/24 dev eth0
        ip route add default via 10.0.0.1"
}

up() {
    on "$1" "$program" up "${@:2}" --cgroup-parent "kontiki-record-$$-$1" --certificate-lifetime $lifetime_s \
        --image greeter=/srv/tools/greeter.tar --image unused=/srv/tools/unused.tar \
        --eviction-hard 'memory.available<100Mi' --image-gc-high-threshold 100 >>"$work/log" 2>&1 &
}

is_healthy() { kontiki status && kubectl get nodes "${names[@]}"; }
is_refused() { ! kubectl --kubeconfig "$1" get --raw /api; }

issue_kubeconfig() {
    kontiki kubeconfig --user "$1" --group system:masters --ttl "${lifetime_s}s" --servers https://10.0.0.2:6443 \
        --out "/srv/$1.kubeconfig"
}

has_token() { kubectl get "secret/$1" --output 'jsonpath={.data.token}' | grep .; }

# With the token of a Secret, which does not expire.
issue_token() {
    kubectl create --filename - <<END
---
{apiVersion: v1, kind: Secret, type: kubernetes.io/service-account-token,
 metadata: {name: $1, annotations: {kubernetes.io/service-account.name: default}}}
END
    await has_token "$1"

    local config=(kubectl --kubeconfig "/srv/$1.kubeconfig" config)
    "${config[@]}" set-credentials "$1" --token "$(has_token "$1" | base64 -d)"
    "${config[@]}" set-context "$1" --user "$1"
    "${config[@]}" use-context "$1"
}

start_cluster() {
    ip link add bridge up address 02:00:00:00:00:01 type bridge
    ip address add 10.0.0.1/24 dev bridge
    for i in "${!names[@]}"; do boot "${names[i]}" "10.0.0.$((i + 2))"; done

    up first
    await kubectl get node/first
    for name in "${names[@]:1}"; do
        read -ra join < <(kontiki token create --role server)
        up "$name" "${join[@]:2}"
        await kubectl get "node/$name"
    done
    await is_healthy
}

operate() {
    kubectl create configmap site --from-literal title=first
    kubectl patch configmap site --patch '{"data": {"title": "second"}}'
    kubectl create secret generic deleted --from-literal word=horse
    kubectl delete secret deleted

    issue_kubeconfig rotated
    issue_token rotated-token
    kontiki rotate --yes
    # Pods would keep the old token key valid for an hour.
    kontiki rotate --yes --force token-key
    await is_healthy
    cp /srv/first/lib/kontiki/server/pki/ca.crt /srv/ca.crt

    issue_kubeconfig valid
    issue_token token
    issue_kubeconfig revoked
    kubectl --kubeconfig /srv/revoked.kubeconfig get --raw /api
    kontiki kubeconfig revoke --user revoked
    await is_refused /srv/revoked.kubeconfig
}

trap 'power_off; jobs -p | xargs --no-run-if-empty kill || true; wait' EXIT
export KUBECONFIG=/srv/first/lib/kontiki/server/admin.kubeconfig

prepare_cluster
cp "$work/image.tar" /srv/tools/greeter.tar
tar --create --numeric-owner --file /srv/tools/unused.tar -C "$work" empty

start_cluster
fill_cluster first
operate
"$program" history --all-namespaces --output json >/srv/history.json

echo "correct horse" >/srv/passphrase
kontiki backup save
kontiki backup save /srv/encrypted.backup --backup-passphrase-file /srv/passphrase

power_off
wait
pack cluster
