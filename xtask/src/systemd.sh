#!/bin/bash
# Follows docs/guide/install.md: installs, runs a Deployment, upgrades in both ways and reboots; then finds the pods,
# changes to the single unit, and removes. Last, an ordinary user with a session of systemd follows docs/guide/dev.md.
cd /test || exit
export KUBECONFIG='' HOME=/root SYSTEMD_COLORS=0 SYSTEMD_PAGER=
server=kontiki-server agent=kontiki-node-agent

step() { echo "vm: $* ($(cut -d. -f1 /proc/uptime) s after boot)"; }

fail() {
    echo "vm: failed: $*"
    journalctl --quiet --lines 60 --unit kontiki --unit $server --unit $agent | cut -c -300
    [ -z "$KUBECONFIG" ] || kubectl --request-timeout 20s get nodes,pods,events --output wide
    systemctl poweroff --force
    exit 1
}

must() { "$@" > /dev/null || fail "$*"; }

# expect OUTPUT COMMAND... The test goes on after a difference, and fails at its end.
expect() {
    local got
    got=$("${@:2}")
    [ "$got" = "$1" ] || { echo "vm: ${*:2} printed '$got' instead of '$1'" | tee --append differences; false; }
}

# The same, within ten minutes: emulation is slow.
await() {
    local deadline=$((SECONDS + 600))
    until [ "$("${@:2}" 2>/dev/null)" = "$1" ]; do
        ((SECONDS < deadline)) || expect "$@" || fail "timed out"
        sleep 3
    done
}

ready() { kubectl get pods --output 'jsonpath={.items[*].status.containerStatuses[?(@.ready==true)].name}'; }

# Through cluster DNS and the Service.
page() { kubectl exec deployment/web -- wget -qO- http://web; }

containers() {
    kubectl get pods --output "jsonpath={.items[*].status.containerStatuses[*]['containerID','restartCount']}"
}

# The limits and the first process of each container, according to the kernel.
cgroups() {
    for cgroup in /sys/fs/cgroup/kontiki/kubepods/burstable/pod*/*/; do
        echo "$(cat "$cgroup"{cpu.max,memory.max} | xargs)" "$(sort -n "$cgroup/cgroup.procs" | head -1)"
    done
}

limits() { cgroups | cut -d' ' -f1-3 | xargs; }

pods_work() {
    await 'web web' ready
    await hello page
    await '90000 100000 67108864 90000 100000 67108864' limits
}

pods_are_untouched() {
    pods_work
    expect "$cgroups" cgroups
    expect "$containers" containers
}

pid() { systemctl show --property MainPID --value "$1"; }

units_are_sound() {
    expect running systemctl is-system-running --wait
    for unit in $server $agent; do
        expect active systemctl is-active $unit
        expect 0 systemctl show --property NRestarts --value $unit
    done
}

install_and_start() {
    step "installing on $(. /etc/os-release; echo "$PRETTY_NAME"), Linux $(uname -r), $(systemctl --version | head -1)"
    must dpkg --install kontiki.deb
    expect inactive systemctl is-active $server
    kontiki check || fail "kontiki check"
    # The default timers are too fast for an emulated machine.
    timers='--node-grace 600 --heartbeat-interval 300 --election-timeout 2000'
    echo "KONTIKI_SERVER_ARGS=\"$timers\"" >> /etc/default/$server
    must systemctl enable --now $server
    join=$(kontiki token create) || fail "kontiki token create"
    read -r _ _ _ url _ token <<< "$join"
    printf 'KONTIKI_NODE_AGENT_ARGS="--join %s --lease-renew 30"\nKONTIKI_TOKEN=%s\n' "$url" "$token" \
        >> /etc/default/$agent
    must systemctl enable --now $agent
    KUBECONFIG=/var/lib/kontiki/server/admin.kubeconfig
    await True kubectl get node vm --output 'jsonpath={.status.conditions[?(@.type=="Ready")].status}'
}

deploy() {
    step "running a Deployment"
    mkdir -p image/bin image/www
    cp busybox image/bin
    for applet in sh httpd wget sleep; do ln -s busybox image/bin/$applet; done
    echo hello > image/www/index.html
    tar --create --file image.tar --directory image .
    must kontiki image import --name web:1 image.tar
    must kubectl create --validate=false --filename - <<'END'
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      volumes: [{name: test, hostPath: {path: /test}}]
      containers:
      - name: web
        image: web:1
        command: [sh, -c, 'trap exit TERM; httpd -h /www; sleep 1d & wait']
        lifecycle: {preStop: {exec: {command: [sh, -c, 'echo stopped >> /test/stops']}}}
        resources: {requests: {cpu: 100m}, limits: {cpu: 900m, memory: 64Mi}}
        volumeMounts: [{name: test, mountPath: /test}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
END
    pods_work
    cgroups=$(cgroups) containers=$(containers)
}

disturb() {
    step "reloading systemd"
    must systemctl daemon-reload
    must systemctl daemon-reexec
    must systemctl restart systemd-networkd systemd-resolved
    expect "$cgroups" cgroups
    step "stopping and starting the agent"
    # systemd disables the controllers that none of its units needs.
    must systemctl stop $agent
    must systemd-run --quiet --wait --property CPUQuota=50% true
    must systemctl daemon-reload
    expect "$cgroups" cgroups
    must systemctl start $agent
    pods_are_untouched
}

upgrade() {
    step "upgrading the package"
    local old_server old_agent
    old_server=$(pid $server) old_agent=$(pid $agent)
    must dpkg --install kontiki.deb
    must test "$(pid $server)" != "$old_server" -a "$(pid $agent)" != "$old_agent"
    pods_are_untouched
    expect '' find . -name stops
}

installed() { dpkg-query --showformat '${Version}' --show kontiki; }

upgrade_and_roll_back() {
    step "running kontiki upgrade"
    local version settings
    version=$(installed) settings=$(cat /etc/default/kontiki*)
    must dpkg-deb --raw-extract kontiki.deb next
    echo next >> next/usr/bin/kontiki
    sed -i 's/^Version: .*/Version: 999/' next/DEBIAN/control
    must dpkg-deb --build -Znone next next.deb
    sha256sum next.deb > next.deb.sha256

    kontiki upgrade next.deb --yes --timeout 10m || fail "kontiki upgrade"
    expect 999 installed
    pods_are_untouched

    step "running kontiki upgrade --rollback"
    kontiki upgrade --rollback --yes --timeout 10m || fail "kontiki upgrade --rollback"
    expect "$version" installed
    expect "$settings" cat /etc/default/kontiki*
    pods_are_untouched
}

troubles_of_last_boot() { journalctl --quiet --boot -1 _PID=1 --grep 'Failed|Killing|timed out|remains running' 2>&1; }

find_pods_back() {
    step "looking for the pods"
    KUBECONFIG=/var/lib/kontiki/server/admin.kubeconfig
    # The agent has stopped them in order, and systemd had nothing to kill or to wait for.
    expect 'stopped stopped' xargs --arg-file stops
    expect '' troubles_of_last_boot
    pods_work
}

leftovers() {
    grep --files-with-matches kontiki /proc/[0-9]*/comm
    grep kontiki /proc/self/mountinfo
    ls -d /sys/fs/cgroup/kontiki /sys/class/net/k* /usr/bin/kontiki /usr/bin/.kontiki-* /etc/default/kontiki* \
        /etc/systemd/system/*/kontiki*
} 2>/dev/null

use_single_unit() {
    step "changing to kontiki up"
    cgroups=$(cgroups) containers=$(containers)
    mkdir -p /etc/kontiki
    echo '{node-grace: 600, heartbeat-interval: 300, election-timeout: 2000, lease-renew: 30}' > /etc/kontiki/config.yaml
    must systemctl disable $server $agent
    must systemctl enable --now kontiki
    expect 'inactive inactive' xargs <<< "$(systemctl is-active $server $agent)"
    must kubectl get nodes
    pods_are_untouched
    expect 0 systemctl show --property NRestarts --value kontiki
}

remove() {
    step "removing the package"
    must dpkg --purge kontiki
    expect '' leftovers
    must test -s "$KUBECONFIG"
    step "installing it again, and resetting"
    must dpkg --install kontiki.deb
    must systemctl enable --now kontiki
    pods_work
    must kontiki reset --yes
    expect 'inactive disabled' xargs <<< "$(systemctl is-active kontiki; systemctl is-enabled kontiki)"
    expect '' find /var/lib /var/log /run -maxdepth 1 -name kontiki -o -name kubelet -o -name pods
}

as_user() {
    setpriv --reuid=user --regid=user --init-groups \
        env --unset=KUBECONFIG HOME=/home/user XDG_RUNTIME_DIR=/run/user/1000 "$@"
}

in_pod() { as_user kubectl exec limited -- busybox sh -c "$1"; }

users_cgroups() { find /sys/fs/cgroup/user.slice -name "$1"; }

frozen() { grep frozen "$(users_cgroups kubepods)/cgroup.events"; }

develop_without_root() {
    step "running a cluster without root"
    KUBECONFIG=/home/user/.kube/config
    must useradd --create-home --uid 1000 user
    must loginctl enable-linger user
    await active systemctl is-active user@1000
    as_user kontiki dev start --servers 1 --agents 1 --node-grace 600 --image web:1=image.tar > started 2>&1 ||
        fail "$(cat started)"
    expect '' grep -E 'not enforced|run as root|reach nothing' started

    local container='"name": "limited", "image": "web:1", "command": ["sleep", "1d"],
        "securityContext": {"runAsUser": 1234}, "resources": {"limits": {"cpu": "900m", "memory": "64Mi"}}'
    must as_user kubectl run limited --image web:1 --overrides "{\"spec\": {\"containers\": [{$container}]}}"
    await limited ready
    expect '1234 90000 100000 67108864' in_pod 'echo $(id -u) $(cat /sys/fs/cgroup/cpu.max /sys/fs/cgroup/memory.max)'
    await limited bash -c 'kubectl top pod --no-headers | cut -d" " -f1'

    must as_user kontiki dev pause node-1
    await 'frozen 1' frozen
    must as_user kontiki dev heal
    await 'frozen 0' frozen
    must as_user kontiki dev partition node-1
    expect '' timeout 15 kubectl exec limited -- busybox echo reached
    must as_user kontiki dev heal
    await reached in_pod 'echo reached'

    must as_user kontiki dev delete
    await '' users_cgroups 'kontiki*'
    expect '' find /home/user/.local/state/kontiki/dev -mindepth 1 -type d
}

if [ ! -e rebooted ]; then
    install_and_start
    deploy
    disturb
    upgrade_and_roll_back
    upgrade
    units_are_sound
    touch rebooted
    # So far: the second boot reports the differences of both.
    echo "vm: passed"
    systemctl reboot
else
    find_pods_back
    units_are_sound
    use_single_unit
    remove
    develop_without_root
    [ ! -e differences ] || fail "$(cat differences)"
    echo "vm: passed"
    systemctl poweroff
fi
