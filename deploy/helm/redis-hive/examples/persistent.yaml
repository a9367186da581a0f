# The durable mode with a volume for each pod: acknowledged writes also survive the loss of all pods. As
# deploy/kubernetes/overlays/persistent.
kind: StatefulSet
quorum: 2
syncReplicas: 1
persistence:
  enabled: true
  appendfsync: always
