# A StatefulSet instead of the Deployment: pods keep their names, and no more than the three exist at any
# time, also while the pod of a dead machine is still listed. Parallel, so that a rollout that hangs gives way to
# the next one.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

patches:
  # Each new pod fills the place that its predecessor left, so all nodes count, and a witness stays apart from the data.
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
      kind: Deployment
      name: redis-hive
    options:
      allowKindChange: true
    patch: |-
      - {op: replace, path: /kind, value: StatefulSet}
      - {op: remove, path: /spec/strategy}
      - {op: remove, path: /spec/progressDeadlineSeconds}
      - {op: add, path: /spec/serviceName, value: redis-hive-peers}
      - {op: add, path: /spec/podManagementPolicy, value: Parallel}
      - {op: add, path: /spec/updateStrategy, value: {type: RollingUpdate, rollingUpdate: {partition: 0}}}
      # Another component may have removed the field, and only a field that exists can be removed.
      - op: add
        path: &keys /spec/template/spec/affinity/podAntiAffinity/preferredDuringSchedulingIgnoredDuringExecution/0/podAffinityTerm/matchLabelKeys
        value: []
      - {op: remove, path: *keys}
