# Scenarios run their clients in this pod. Pod security keeps it out of the namespace of the cluster.
apiVersion: v1
kind: Pod
metadata:
  name: client
  namespace: default
spec:
  nodeName: NODE
  terminationGracePeriodSeconds: 0
  # The manual's settings name the Service as an application in its namespace does.
  dnsConfig:
    searches: [NAMESPACE.svc.cluster.local]
  containers:
    - name: client
      # The image only has links into /host, so Python and the program come from this machine.
      image: localhost/app:1
      command: [sleep, infinity]
      volumeMounts:
        - {name: host, mountPath: /host, readOnly: true}
  volumes:
    - name: host
      hostPath: {path: /}
