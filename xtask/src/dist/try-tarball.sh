#!/bin/sh
# Installs the tarball in $FILES into $PREFIX, and runs the example Pod on one server and one node.
set -eu
cd "${FILES:-/test}"
prefix=${PREFIX:-/usr/local}
export PATH="$prefix/bin:$PATH"

if [ "${1:-}" != --in-cluster ]; then
    ./install.sh --prefix "$prefix" kontiki.tar.gz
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
