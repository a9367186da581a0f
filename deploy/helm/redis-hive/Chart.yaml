apiVersion: v2
name: redis-hive
description: Redis or Valkey that stays up. A sidecar finds its peers in DNS, elects a master and passes every client on to it.
type: application
version: 0.5.0
appVersion: "0.5.0"
kubeVersion: ">=1.25.0-0"
keywords: [redis, valkey, high-availability, failover, sidecar]
