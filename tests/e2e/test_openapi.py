#!/usr/bin/env bash
# Compares the HTTP API with `GET /openapi.json`: schemathesis sends valid and invalid requests to
# three nodes, and fails if the document does not describe an answer. Takes five minutes.
#
# usage: .ci/openapi path/to/bitacora [OPTION…]     options of `schemathesis run`
#        .ci/openapi path/to/bitacora --seed 7      other requests
#
# schemathesis comes from PyPI and stays in target/openapi. `.ci/contract.py` has more checks.
set -euo pipefail
cd "$(dirname "$0")/.."

program=${1:?usage: .ci/openapi path/to/bitacora [OPTION…]}
options=(--seed 1 --max-time 120 "${@:2}")
port=${BITACORA_OPENAPI_PORT:-5490}
version=4.32.5
work=$PWD/target/openapi

.ci/needs python3 curl
mkdir -p "$work"
if [ "$("$work/venv/bin/schemathesis" --version 2>/dev/null)" != "schemathesis, version $version" ]; then
    echo "==> installing schemathesis $version"
    python3 -m venv --clear "$work/venv"
    "$work/venv/bin/pip" install --quiet --disable-pip-version-check "schemathesis==$version"
fi

rm -rf "$work/data"
"$program" up --data-dir "$work/data" --base-port "$port" -- --enable-faults >"$work/up.log" 2>&1 &
cluster=$!
trap 'kill -INT $cluster 2>/dev/null && wait $cluster || true' EXIT
echo "==> waiting for three nodes"
for node in 1 2 3; do
    curl -s -o "$work/ready" --retry 60 --retry-delay 1 --retry-all-errors --fail \
        "http://127.0.0.1:$((port + node - 1))/readyz" || { cat "$work/up.log"; exit 1; }
done

leader=$(curl -s "http://127.0.0.1:$port/heartbeat" | sed 's/.*"leader":"node\([1-3]\)".*/\1/')
export PYTHONPATH=$PWD/.ci PYTHONDONTWRITEBYTECODE=1 SCHEMATHESIS_HOOKS=contract
# Followers forward requests, so their answers take another way.
for node in "$leader" $((leader % 3 + 1)); do
    echo "==> sending requests to node$node"
    (cd "$work" && timeout --kill-after=10 290 venv/bin/schemathesis \
        --config-file "$PYTHONPATH/contract.toml" run \
        "${options[@]}" "http://127.0.0.1:$((port + node - 1))/openapi.json")
done

echo "==> asking a node with a secret, also without a token and with a wrong one"
secret=$work/cluster.secret guarded=$((port + 10))
"$program" secret new --file "$secret"
token=$("$program" secret admin-token "$secret")
"$program" serve --listen "127.0.0.1:$guarded" --data-dir "$work/data/guarded" \
    --cluster-secret-file "$secret" >"$work/guarded.log" 2>&1 &
node=$!
trap 'kill -INT $cluster $node 2>/dev/null && wait $cluster $node || true' EXIT
curl -s -o "$work/ready" --retry 60 --retry-delay 1 --retry-all-errors --fail \
    "http://127.0.0.1:$guarded/readyz" || { cat "$work/guarded.log"; exit 1; }
# The data of a node alone is never old, so a watch would not end.
(cd "$work" && timeout --kill-after=10 120 venv/bin/schemathesis \
    --config-file "$PYTHONPATH/contract.toml" run --seed 1 --max-time 60 --phases coverage \
    --exclude-path /v1/watch \
    --checks ignored_auth,not_a_server_error \
    --header "Authorization: Bearer $token" \
    "http://127.0.0.1:$guarded/openapi.json")
echo "==> the document describes all answers, and no endpoint ignores the token"
