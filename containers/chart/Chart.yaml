apiVersion: v2
name: ringfort
description: A Redis-compatible data store, standalone, replicated with automatic failover, or as a cluster
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.27.0-0"
keywords: [redis, valkey, database, cache]
annotations:
  licenses: Apache-2.0
