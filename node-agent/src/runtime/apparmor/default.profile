# For containers that name no profile. Capabilities, seccomp and read-only mounts do most of the confining. This
# profile keeps the node's kernel and processes out of reach where a pod has loosened those.
#
# A container inherits streams that have no path below its root, hence attach_disconnected.
profile kontiki-default flags=(attach_disconnected, mediate_deleted) {
  capability,
  dbus,
  file,
  network,
  unix,

  # A new mount would show the files below under other paths.
  audit deny mount,
  umount,

  # The kernel's settings, except those of shared memory and of cgroups, as under containerd.
  audit deny /proc/* w,
  audit deny /proc/{acpi,asound,bus,driver,fs,irq,scsi}/** w,
  audit deny /proc/sys/[^k]** w,
  audit deny /proc/sys/kernel/{[^s],s[^h]}** w,
  audit deny /sys/{block,bus,class,dev,devices,firmware,hypervisor,kernel,module,power}/** w,
  audit deny /sys/fs/{[^c],c[^g]}*/** w,

  # The kernel's memory and policy, firmware tables, and power readings, which are a side channel.
  deny /proc/kcore r,
  deny /sys/{devices/virtual/powercap,firmware,kernel/security}/** r,

  # The other side's profile decides who reaches a container. The shim's varies with the installation.
  signal receive,
  ptrace (readby, tracedby),

  # A container reaches only containers. In a user namespace, the kernel may stack this profile on the shim's.
  signal send peer=kontiki-default,
  signal send peer=kontiki-default//&*,
  signal send set=exists,
  ptrace (read, trace) peer=kontiki-default,
  ptrace (read, trace) peer=kontiki-default//&*,
}
