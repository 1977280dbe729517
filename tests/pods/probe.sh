#!/bin/sh
# Prints what a container sees and may do, as lines of `key: value`. Its arguments are the paths of its volumes.

may() { if "$@" >/dev/null 2>&1; then echo yes; else echo no; fi; }
one_line() { tr '\t\n' ' |' | tr -s ' '; echo; }

echo "id: $(id -u) $(id -g) $(id -G | tr ' ' '\n' | sort -nu | xargs)"
echo "cwd: $(pwd) $(stat -c '%a %u:%g' .)"
echo "hostname: $(hostname)"
echo "oom_score_adj: $(cat /proc/self/oom_score_adj)"
grep -E '^(Umask|Cap...|NoNewPrivs|Seccomp|SigBlk):' /proc/self/status | sed 's/^/status /'
sed '1d; s/^Max /limit /; s/  */_/2g; s/_\([0-9u][0-9nlimted]*\)_/: \1 /' /proc/self/limits
env | grep -v '^SHLVL=\|^PWD=' | sed 's/^/env /; s/=/: /'
for stream in 0 1 2; do echo "stream $stream: $(stat -Lc '%F %a %u' /proc/$$/fd/$stream)"; done
for kind in net ipc uts pid cgroup user; do echo "namespace $kind: $(readlink /proc/self/ns/$kind)"; done
echo "is first process: $(may test $$ = 1)"

for name in hosts resolv.conf hostname; do
  echo "/etc/$name: $(one_line </etc/$name)"
  echo "mode /etc/$name: $(stat -c '%a %u:%g' /etc/$name)"
done
for name in net/ipv4/ip_unprivileged_port_start net/ipv4/ping_group_range net/ipv4/tcp_syncookies kernel/shm_rmid_forced; do
  echo "sysctl $name: $(one_line </proc/sys/$name)"
done

# The flags that matter to programs, and whether the mount is shared or a slave.
awk '{
  flags = ""; count = split($6, all, ",")
  for (i = 1; i <= count; i++) if (all[i] ~ /^(ro|rw|nosuid|nodev|noexec)$/) flags = flags " " all[i]
  for (i = 7; $i != "-"; i++) { sub(/:.*/, "", $i); flags = flags " " $i }
  print "mount " $5 ": " $(i + 1) flags
}' /proc/self/mountinfo
echo "size /dev/shm: $(stat -fc %b /dev/shm)"
find /dev -xdev -maxdepth 2 ! -path '/dev/pts/*' ! -path '/dev/shm/*' -exec stat -c 'device %n: %F %a %u:%g %t:%T %N' {} +

for name in memory/memory.limit_in_bytes cpu/cpu.shares cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us pids/pids.max \
  memory.max cpu.weight cpu.max pids.max; do
  if [ -e /sys/fs/cgroup/$name ]; then echo "cgroup $name: $(cat /sys/fs/cgroup/$name)"; fi
done
own=$(dirname "$(find /sys/fs/cgroup -maxdepth 2 -name memory.stat | head -1)")
echo "may make a cgroup: $(may mkdir "$own/child")"

for directory in /tmp /dev /dev/shm; do
  echo "may write $directory: $(may touch "$directory/new-$NAME")"
  echo "may open null in $directory: $(may sh -c "mknod $directory/null-$NAME c 1 3 && echo >$directory/null-$NAME")"
  rm -f "$directory/new-$NAME" "$directory/null-$NAME" 2>/dev/null
done
echo "may open tun: $(may sh -c 'mknod /dev/tun c 10 200 && true </dev/tun')"
echo "may open kmsg: $(may sh -c 'mknod /dev/log2 c 1 11 && true </dev/log2')"

for path; do
  echo "volume $path: $(stat -Lc '%F %a %u:%g' "$path")"
  if [ -d "$path" ]; then
    for file in "$path"/* "$path"/*/*; do
      if [ -e "$file" ]; then echo "file $file: $(stat -Lc '%F %a %u:%g' "$file") $(may test -L "$file")"; fi
    done
    echo "may run in $path: $(may "$path/script")"
    echo "may write $path: $(may touch "$path/.new")"
    if [ "$(stat -fc %T "$path")" = tmpfs ] && [ -e "$path/.new" ]; then echo "size $path: $(stat -fc %b "$path")"; fi
  fi
done

if [ "$CALLS" = yes ]; then calls; fi
echo end
