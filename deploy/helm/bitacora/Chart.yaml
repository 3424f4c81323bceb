apiVersion: v2
name: bitacora
description: A replicated logbook and key-value store with etcd's API
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.33.0-0"
keywords: [raft, key-value, etcd]
