apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - ../common

configMapGenerator:
  - name: redis-hive-settings
    behavior: merge
    literals:
      - HIVE_PEER=192.0.2.10,198.51.100.10
      # Each is the site and the name of its pod.
      - HIVE_MEMBERS=a-redis-hive-0,b-redis-hive-0,c-redis-hive-0
      - HIVE_STOP_GRACE_PERIOD=600s

patches:
  - target:
      kind: StatefulSet
      name: redis-hive
    patch: |-
      - op: add
        path: /spec/template/metadata/annotations/cni.projectcalico.org~1ipAddrs
        value: '["203.0.113.10"]'
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: HIVE_MEMBER_NAME, value: c-$(HIVE_POD_NAME)}
  - target:
      kind: NetworkPolicy
      name: redis-hive
    patch: |-
      - op: add
        path: /spec/ingress/-
        value:
          from: &sites
            - ipBlock: {cidr: 192.0.2.10/32}
            - ipBlock: {cidr: 198.51.100.10/32}
          ports: &ports
            - {protocol: TCP, port: 6379}
            - {protocol: TCP, port: 6390}
            - {protocol: TCP, port: 6391}
      - op: add
        path: /spec/egress/-
        value:
          to: *sites
          ports: *ports
