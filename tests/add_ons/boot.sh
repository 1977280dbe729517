#!/bin/sh
# The first process of a machine of separate.py. It prints a line when the machine is ready.
# usage: boot.sh NAME CGROUP      In new namespaces, and in an empty directory for the machine's files.
set -eu
hostname "$1"

# What add-ons install on the machine stays in its directory.
for directory in etc opt usr; do
    mkdir $directory $directory.work
    mount -t overlay -o "lowerdir=/$directory,upperdir=$PWD/$directory,workdir=$PWD/$directory.work" overlay /$directory
done
mkdir lib log
mount --bind lib /var/lib
mount --bind log /var/log
mount -t tmpfs -o mode=755,nosuid,nodev,noexec tmpfs /run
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
    mkdir -p "$hierarchy/$2" ".$hierarchy"
    for file in cpuset.cpus cpuset.mems; do
        if test -e "$hierarchy/$file"; then cat "$hierarchy/$file" >"$hierarchy/$2/$file"; fi
    done
    echo 0 >"$hierarchy/$2/cgroup.procs"
    mount --bind "$hierarchy/$2" ".$hierarchy"
done
umount --lazy /sys
mount -n --move sys /sys
mount --make-rshared /

# The shell reaps orphans while it waits.
exec unshare --cgroup sh -c 'echo ready; sleep infinity & wait'
