#!/bin/sh
# Installs a stand-in for NVIDIA's driver. Run it only on a simulated machine.
# usage: install.sh VERSION
set -eu
cd "$(dirname "$0")"
libraries=/usr/lib/$(cc -print-multiarch)

for name in libnvidia-ml libcuda; do
    cc -shared -fPIC -DVERSION="\"$1\"" -Wl,-soname,$name.so.1 -o "$libraries/$name.so.$1" nvml.c
done
ldconfig
cc -o /usr/bin/nvidia-smi smi.c -l:libnvidia-ml.so.1

# Linux reserves this major number for local use, so no real driver answers.
mknod -m 666 /dev/nvidia0 c 60 0
mknod -m 666 /dev/nvidia1 c 60 1
mknod -m 666 /dev/nvidiactl c 60 255
