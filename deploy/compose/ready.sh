#!/bin/sh
# The service `ready` of docker-compose.yml: prints what to do next.
trap 'exit 0' TERM INT

# A rate shows only the writes after the first scrape, and samples from before a restart say nothing
# about these nodes. The first backup is the last thing that a new cluster logs.
query="instance:bitacora_leads:bool == 1
    and timestamp(instance:bitacora_leads:bool) > $(date +%s)
    and on () count(up{job=\"bitacora\"} == 1 and timestamp(up) > $(date +%s)) == 3
    and on () max(bitacora_backup_timestamp_seconds) > 0"
status="Prometheus does not see three nodes, a leader and a backup: run bitacora doctor in a node."
for _ in $(seq 45); do
    leader=$(promtool query instant http://prometheus:9090 "$query" | grep -o 'node[0-9]')
    [ -z "$leader" ] || status="bitacora is ready, and $leader is the leader."
    # Another node may lead for a moment, until the preferred leader has caught up.
    [ "$leader" != node1 ] || break
    sleep 1
done

# With deploy/compose/secure.yml.
scheme=http${SECURE:+s}
options=${SECURE:+--cacert ca.pem --oauth2-bearer TOKEN }
cat <<EOF

$status
  Dashboard    http://$GRAFANA
  Nodes        $scheme://$NODE1  $scheme://$NODE2  $scheme://$NODE3
  Prometheus   http://$PROMETHEUS
  Traces       http://$JAEGER
In another terminal, write:
  curl ${options}$scheme://$NODE1/write -d '{"colour":"blue"}'
EOF
touch /tmp/ready

# With `--wait`, Compose takes a service that exits for a failure.
tail -f /dev/null &
wait
