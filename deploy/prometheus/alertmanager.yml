# Alertmanager without a receiver: alerts appear in its API, but nobody is notified. Replace
# `nobody` by your own receiver. Put secrets into separate files (`*_file`), not into this file.

route:
  receiver: nobody
  group_by: [alertname, cluster]
  group_wait: 10s
  group_interval: 1m
  repeat_interval: 4h

receivers:
  - name: nobody

inhibit_rules:
  # A critical alert inhibits the warning with the same name.
  - source_matchers: ['severity="critical"']
    target_matchers: ['severity="warning"']
    equal: [alertname, cluster, instance]
  # Without a majority, these alerts are only consequences.
  - source_matchers: ['alertname=~"BitacoraInsufficientMembers|BitacoraNoQuorum"']
    target_matchers: ['alertname=~"BitacoraNoFaultTolerance|BitacoraMemberHasNoLeader|BitacoraReplication.*|BitacoraFollower.*|BitacoraHeartbeatMisses|BitacoraWrite.*|BitacoraReadErrors"']
    equal: [cluster]
  # With too few nodes, there can be no leader.
  - source_matchers: ['alertname="BitacoraInsufficientMembers"']
    target_matchers: ['alertname="BitacoraNoQuorum"']
    equal: [cluster]
  # If a node is down, the leader's alerts about it are only consequences.
  - source_matchers: ['alertname="BitacoraMemberDown"']
    target_matchers: ['alertname=~"BitacoraHeartbeatMisses|BitacoraReplication.*|BitacoraFollowerLagging"']
    equal: [cluster, peer]
  - source_matchers: ['alertname="BitacoraReplicationStalled"']
    target_matchers: ['alertname="BitacoraFollowerLagging"']
    equal: [cluster, peer]
