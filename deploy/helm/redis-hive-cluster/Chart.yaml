apiVersion: v2
name: redis-hive-cluster
description: Redis Cluster or Valkey Cluster without an operator. A sidecar forms the cluster, replaces its nodes and moves its slots.
type: application
version: 0.5.0
appVersion: "0.5.0"
# Redis is a native sidecar, so that it stops after redis-hive.
kubeVersion: ">=1.29.0-0"
keywords: [redis, valkey, cluster, sharding, sidecar]
