#!/usr/bin/env bash
# Three PostgreSQL servers, one of which is the primary. Patroni chooses it through bitacora.
#
# usage: bash examples/patroni/run.sh [PORT]
#
# Uses nine ports from PORT on (default: 5000). Needs PostgreSQL, Python 3, and `bitacora` on the PATH
# or in target/release. Ctrl-C stops everything and deletes the data.
set -euo pipefail
cd "$(dirname "$0")/../.."

port=${1:-5000}
fail() { echo "$*" >&2; exit 1; }
[ "$(id -u)" != 0 ] || fail "PostgreSQL does not run as root: run this as another user"
bitacora=${BITACORA_PROGRAM:-$(command -v bitacora || echo target/release/bitacora)}
[ -x "$bitacora" ] || fail "There is no binary bitacora yet. Build it: cargo build --release"
# shellcheck disable=SC2012  # the names are version numbers
postgres=$(ls -d /usr/lib/postgresql/*/bin 2>/dev/null | sort -V | tail -1 || true)
[ -n "$postgres" ] || postgres=$(dirname "$(command -v postgres || fail "Install PostgreSQL first")")

work=$(mktemp -d)
python3 -m venv "$work/venv" || fail "Install venv for Python first"
echo "installing Patroni"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check --use-pep517 \
    'patroni[etcd3]==4.1.5' 'psycopg[binary]'

pids=()
stop() {
    trap - EXIT
    trap '' INT TERM
    kill "${pids[@]}" 2>/dev/null || true
    wait
    rm -rf "$work"
}
trap stop EXIT
trap exit INT TERM

"$bitacora" up --base-port "$port" --data-dir "$work/bitacora" >"$work/bitacora.log" 2>&1 &
pids+=($!)
hosts="127.0.0.1:$port,127.0.0.1:$((port + 1)),127.0.0.1:$((port + 2))"
for number in 1 2 3; do
    api=127.0.0.1:$((port + 2 + number)) sql=127.0.0.1:$((port + 5 + number))
    cat >"$work/$number.yml" <<END
scope: demo
name: postgres$number
restapi: {listen: "$api", connect_address: "$api"}
etcd3: {hosts: "$hosts"}
bootstrap:
  dcs: {ttl: 20, loop_wait: 2, retry_timeout: 5, postgresql: {use_pg_rewind: true}}
  initdb: [data-checksums]
postgresql:
  listen: "$sql"
  connect_address: "$sql"
  data_dir: "$work/data$number"
  bin_dir: "$postgres"
  pgpass: "$work/pgpass$number"
  authentication:
    superuser: {username: postgres, password: secret}
    replication: {username: replicator, password: secret}
  parameters: {unix_socket_directories: "$work"}
END
    "$work/venv/bin/patroni" "$work/$number.yml" >"$work/$number.log" 2>&1 &
    pids+=($!)
done

cat <<END
starting. In another terminal, see who is the primary, and what bitacora knows:
  curl -s http://127.0.0.1:$((port + 3))/cluster
  curl -s "http://127.0.0.1:$port/v1/kv?prefix=/service/"
Break it: kill bitacora's leader, which \`$(realpath "$bitacora") status --url 127.0.0.1:$port\` names, or
END
for number in 1 2 3; do echo "  kill ${pids[$number]}  # Patroni and PostgreSQL of postgres$number"; done
wait
