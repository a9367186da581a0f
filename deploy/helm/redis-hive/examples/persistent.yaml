# The durable mode with a volume for each pod: acknowledged writes also survive the loss of all pods. The same as
# deploy/kubernetes/overlays/persistent.
mode: persistent
# Only Argo CD and `helm template` need this line.
kind: StatefulSet
