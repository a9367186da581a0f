# For Kubernetes before 1.29: without native sidecars Redis is an ordinary container, and its preStop
# keeps it alive until the hive has gone.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

configMapGenerator:
  - name: redis-hive
    behavior: merge
    files:
      - wait-for-hive.sh

patches:
  # Beta since Kubernetes 1.27: there, two new pods may end up on one machine.
  - target:
      kind: Deployment
      name: redis-hive
    patch: |-
      apiVersion: apps/v1
      kind: Deployment
      metadata:
        name: redis-hive
      spec:
        template:
          spec:
            topologySpreadConstraints:
              - {topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, matchLabelKeys: null}
              - {topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway, matchLabelKeys: null}
  - target:
      kind: Deployment|StatefulSet
      name: redis-hive
    patch: |-
      - {op: move, from: /spec/template/spec/initContainers/0, path: /spec/template/spec/containers/1}
      - {op: remove, path: /spec/template/spec/initContainers}
      - {op: remove, path: /spec/template/spec/containers/1/restartPolicy}
      - op: add
        path: /spec/template/spec/containers/1/lifecycle
        value: {preStop: {exec: {command: [/bin/sh, /etc/redis-hive/wait-for-hive.sh]}}}
      # Another component may have removed the field, and only a field that exists can be removed.
      - op: add
        path: &keys /spec/template/spec/affinity/podAntiAffinity/preferredDuringSchedulingIgnoredDuringExecution/0/podAffinityTerm/matchLabelKeys
        value: []
      - {op: remove, path: *keys}
  # What it says is the default; clusters before 1.27 do not know the field.
  - target:
      kind: PodDisruptionBudget
    patch: |-
      - {op: remove, path: /spec/unhealthyPodEvictionPolicy}
