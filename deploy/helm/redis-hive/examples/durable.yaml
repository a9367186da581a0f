# Acknowledged writes survive the loss of any one pod. Writes stop while fewer than two of the three pods run. The same as
# deploy/kubernetes/overlays/durable.
mode: durable
# Only Argo CD and `helm template` need this line.
kind: StatefulSet
# With this, clients of the master read no data that can still be lost. Reads take a little longer.
# hive: {settings: {sync-reads: on}}
