apiVersion: v2
name: corestone
description: A linearizable, replicated key-value store that serves the etcd v3 API
type: application
version: 0.3.0
appVersion: "0.3.0"
kubeVersion: ">=1.27.0-0"
keywords: [etcd, key-value, raft]
