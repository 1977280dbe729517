#!/bin/sh
# Installs the tarball, and runs the demonstration's Pod on a cluster of one server and one node.
set -eu
cd /test
export PATH="/usr/local/bin:$PATH"

if [ "${1:-}" != --in-cluster ]; then
    ./install.sh kontiki.tar.gz
    echo "$(kontiki --version) on $(uname -m)"
    # The default timers are too fast for an emulated machine.
    exec kontiki dev run --servers 1 --agents 1 --node-grace 600 --image debian=debian.tar -- "$0" --in-cluster
fi

kubectl create --validate=false --filename pod.yaml
expected=$(printf 'command-demo\ntcp://')
tries=0
until kubectl logs command-demo > log 2>&1 && [ "$(head -c ${#expected} log)" = "$expected" ]; do
    tries=$((tries + 1))
    [ $tries -lt 100 ] || { cat log; kubectl describe pod command-demo; exit 1; }
    sleep 1
done
cat log
