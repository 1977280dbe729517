#!/bin/sh
# upstream.sh DIRECTORY builds upstream's kube-apiserver in a directory, starts it with an empty etcd on https://127.0.0.1:16443,
# and writes DIRECTORY/kubeconfig. The first build compiles 2000 packages. `upstream.sh DIRECTORY stop` stops both.
#
# Needs Go, etcd, openssl and curl. Controllers, scheduler and nodes do not run: objects change by requests alone.
set -eu
VERSION=1.37.2
TOKEN=oracle
mkdir -p "$1"
cd "$1"

stop() {
  for program in apiserver etcd; do
    [ -f $program.pid ] || continue
    kill "$(cat $program.pid)" 2>/dev/null || true
    while kill -0 "$(cat $program.pid)" 2>/dev/null; do sleep 0.1; done
    rm $program.pid
  done
}

# The published module requires its sibling modules at v0.0.0, which exist only in its repository. They are published as v0.x.
build() {
  mkdir -p build
  cd build
  source=$(go mod download -json k8s.io/kubernetes@v$VERSION | sed -n 's/.*"Dir": "\(.*\)".*/\1/p')
  cp "$source/go.sum" .
  chmod u+w go.sum
  sed -E -e 's/^module .*/module upstream/' -e "s|(k8s.io/[a-z-]+) => ./staging/.*|\1 => \1 v0.${VERSION#1.}|" \
    -e "s|^(.*k8s.io/[a-z-]+) v0.0.0( // indirect)?$|\1 v0.${VERSION#1.}|" "$source/go.mod" > go.mod
  echo "require k8s.io/kubernetes v$VERSION" >> go.mod
  cat > main.go <<'GO'
package main

import (
	"os"
	_ "time/tzdata"

	"k8s.io/component-base/cli"
	"k8s.io/kubernetes/cmd/kube-apiserver/app"
)

func main() {
	os.Exit(cli.Run(app.NewAPIServerCommand()))
}
GO
  version=k8s.io/component-base/version
  CGO_ENABLED=0 go build -mod=mod -buildvcs=false -o ../kube-apiserver \
    -ldflags "-s -w -X $version.gitVersion=v$VERSION -X $version.gitMajor=1 -X $version.gitMinor=37"
  cd ..
}

keys() {
  mkdir -p pki
  openssl req -x509 -newkey rsa:2048 -nodes -days 3650 -keyout pki/ca.key -out pki/ca.crt -subj /CN=upstream-ca
  openssl req -newkey rsa:2048 -nodes -keyout pki/server.key -out pki/server.csr -subj /CN=kube-apiserver
  echo "subjectAltName=IP:127.0.0.1,IP:10.96.0.1,DNS:localhost,DNS:kubernetes.default.svc" > pki/names
  openssl x509 -req -in pki/server.csr -CA pki/ca.crt -CAkey pki/ca.key -CAcreateserial -days 3650 -extfile pki/names -out pki/server.crt
  openssl genrsa -out pki/accounts.key 2048
  echo "$TOKEN,admin,admin,system:masters" > pki/tokens.csv
}

start() {
  rm -rf data
  setsid etcd --data-dir data --log-level error --unsafe-no-fsync --listen-client-urls http://127.0.0.1:16379 \
    --advertise-client-urls http://127.0.0.1:16379 --listen-peer-urls http://127.0.0.1:16380 \
    --initial-advertise-peer-urls http://127.0.0.1:16380 --initial-cluster default=http://127.0.0.1:16380 \
    > etcd.log 2>&1 < /dev/null &
  echo $! > etcd.pid
  GOMEMLIMIT=350MiB setsid ./kube-apiserver --etcd-servers http://127.0.0.1:16379 --bind-address 127.0.0.1 --secure-port 16443 \
    --advertise-address 192.0.2.1 --tls-cert-file pki/server.crt --tls-private-key-file pki/server.key \
    --client-ca-file pki/ca.crt --token-auth-file pki/tokens.csv --authorization-mode Node,RBAC --allow-privileged=true \
    --service-cluster-ip-range 10.96.0.0/16 --service-account-issuer https://kubernetes.default.svc.cluster.local \
    --service-account-key-file pki/accounts.key --service-account-signing-key-file pki/accounts.key \
    > apiserver.log 2>&1 < /dev/null &
  echo $! > apiserver.pid
  cat > kubeconfig <<YAML
apiVersion: v1
kind: Config
current-context: upstream
clusters: [{name: upstream, cluster: {server: "https://127.0.0.1:16443", certificate-authority-data: "$(base64 -w0 pki/ca.crt)"}}]
users: [{name: admin, user: {token: $TOKEN}}]
contexts: [{name: upstream, context: {cluster: upstream, user: admin}}]
YAML
  for _ in $(seq 120); do
    if curl -sfk -o /dev/null -H "Authorization: Bearer $TOKEN" https://127.0.0.1:16443/readyz; then return; fi
    sleep 1
  done
  tail apiserver.log
  exit 1
}

stop
[ "${2:-}" = stop ] && exit
[ -x kube-apiserver ] || build
[ -f pki/tokens.csv ] || keys 2>/dev/null
start
