#!/bin/sh
# The service `ready` of docker-compose.yml: prints what to do next.
trap 'exit 0' TERM INT

# A rate shows only the writes after the first scrape. The first backup is the last thing that a new
# cluster logs.
query='count(up{job="bitacora"} == 1) == 3 and count(instance:bitacora_leads:bool)
    and max(bitacora_backup_timestamp_seconds) > 0'
for _ in $(seq 30); do
    promtool query instant http://prometheus:9090 "$query" | grep -q '=>' && break
    sleep 1
done

cat <<EOF

bitacora is ready.
  Dashboard    http://$GRAFANA
  Nodes        http://$NODE1  http://$NODE2  http://$NODE3
  Prometheus   http://$PROMETHEUS
  Traces       http://$JAEGER
In another terminal, write:
  curl http://$NODE1/write -d '{"colour":"blue"}'
EOF
touch /tmp/ready

# `docker compose up --wait` takes a service that exits for a failure.
tail -f /dev/null &
wait
