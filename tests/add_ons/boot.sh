#!/bin/sh
# Completes a machine of separate.py, which has its own /etc and /run by now.
# usage: boot.sh CGROUP COMMAND...      As the machine's first process, in its home.
set -eu
cgroup=$1
shift

rm -f /etc/resolv.conf
echo 'nameserver 198.51.100.1' >/etc/resolv.conf
mkdir -p /lib/modules

# Cilium sets these, and they belong to no namespace. It gets files in their place.
for setting in unprivileged_bpf_disabled timer_migration; do
    cat /proc/sys/kernel/$setting >/run/$setting
    mount --bind /run/$setting /proc/sys/kernel/$setting
done

# A /sys with the machine's own links, and with its cgroup as the root of each hierarchy.
mkdir sys
mount -t sysfs sysfs sys
test -e /sys/fs/cgroup/cgroup.procs || mount -t tmpfs -o mode=755 tmpfs sys/fs/cgroup
for hierarchy in $(findmnt -nl -t cgroup,cgroup2 -o target); do
    mkdir -p "$hierarchy/$cgroup" ".$hierarchy"
    for file in cpuset.cpus cpuset.mems; do
        if test -e "$hierarchy/$file"; then cat "$hierarchy/$file" >"$hierarchy/$cgroup/$file"; fi
    done
    echo 0 >"$hierarchy/$cgroup/cgroup.procs"
    mount --bind "$hierarchy/$cgroup" ".$hierarchy"
done
umount --lazy /sys
mount -n --move sys /sys

exec unshare --cgroup "$@"
