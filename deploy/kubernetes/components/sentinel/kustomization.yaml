# Every hive answers clients of Redis Sentinel, too: redis-hive-sentinel:26379 is their list of Sentinels.
# Comes after the components that add workloads.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

resources:
  - service.yaml

configMapGenerator:
  - name: redis-hive-settings
    behavior: merge
    literals:
      - HIVE_SENTINEL_PORT=26379
      - HIVE_SENTINEL_NAME=mymaster
      - HIVE_SENTINEL_ANNOUNCE=proxy

patches:
  - target:
      kind: Deployment|StatefulSet
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/ports/-
        value: {name: tcp-sentinel, containerPort: 26379, protocol: TCP}
  - target:
      kind: Deployment|StatefulSet
      name: redis-hive
    patch: |-
      - op: replace
        path: /spec/template/metadata/annotations/config.linkerd.io~1opaque-ports
        value: "6379,6380,6381,6390,26379"
  - target:
      kind: Deployment|StatefulSet
      name: redis-hive-witness
    patch: |-
      - op: replace
        path: /spec/template/metadata/annotations/config.linkerd.io~1opaque-ports
        value: "6380,6381,6390,26379"
  # Clients learn the addresses of the other Sentinels, and connect to them directly.
  - target:
      kind: Service
      name: redis-hive-peers
    patch: |-
      - {op: add, path: /spec/ports/-, value: {name: tcp-sentinel, port: 26379, targetPort: tcp-sentinel, protocol: TCP}}
  # Who may read and write may ask where.
  - target:
      kind: NetworkPolicy
      name: redis-hive
    patch: |-
      - {op: add, path: /spec/ingress/1/ports/-, value: {protocol: TCP, port: 26379}}
