apiVersion: v2
name: bitacora
description: A replicated logbook and key-value store with etcd's API
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.33.0-0"
keywords: [raft, key-value, etcd]
