#!/usr/bin/env bash
# Runs the storage tests of Kubernetes' API server: against one node, and against three nodes whose
# leader is killed between the calls of a test.
#
# usage: .ci/kubernetes path/to/bitacora
#
# Go and the tests are packages of a newer Debian suite. They are unpacked in target/kubernetes, not
# installed: 1.5 GB.
set -euo pipefail
cd "$(dirname "$0")/.."

[ $# -eq 1 ] || { sed -n '2,/^set/s/^# \{0,1\}//p' "$0" >&2; exit 64; }
BITACORA_PROGRAM=$(realpath "$1")
export BITACORA_PROGRAM
dir=$PWD/target/kubernetes
# It fails with etcd 3.5.30 too: it expects progress for a watch that begins in the future.
left_out=TestProgressNotify

if [ ! -e "$dir/.unpacked" ]; then
    .ci/unpack "$dir" --with='^golang-' golang-etcd-server-dev golang-k8s-apiserver-dev golang-go
    touch "$dir/.unpacked"
fi
GOROOT=$(ls -d "$dir"/root/usr/lib/go-1.* | sort -V | tail -1)
export GOROOT GOPATH=$dir/root/usr/share/gocode GOCACHE=$dir/cache
export GO111MODULE=off GOTOOLCHAIN=local GOPROXY=off CGO_ENABLED=0 GOFLAGS=
package=k8s.io/apiserver/pkg/storage/etcd3
cp tests/kubernetes/test_server.go "$GOPATH/src/$package/testserver/"
# Without optimisation, the build takes half the time.
"$GOROOT/bin/go" test -vet=off -gcflags='all=-N -l' -c -o "$dir/tests" "$package"

for nodes in 1 3; do
    log=$dir/$nodes-nodes.log
    BITACORA_NODES=$nodes "$dir/tests" -test.v -test.parallel 1 -test.skip "^$left_out\$" >"$log" 2>&1 ||
        { grep -aE -- '--- FAIL|^panic' "$log"; echo "the whole output: $log"; exit 1; }
    echo "$nodes nodes: $(grep -ac '^--- PASS' "$log") tests passed," \
        "$(grep -ac 'the leader was killed' "$log") leaders killed"
done
