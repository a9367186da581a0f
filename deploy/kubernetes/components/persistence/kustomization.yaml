# Gives each pod a volume of the default storage class, so that the data outlives all pods. Comes after `statefulset`
# and `quorum`, and needs HIVE_MEMBERS. Keep the size at eight times maxmemory or more. A running hive gets it
# through the script change-volumes.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

patches:
  - target:
      kind: Deployment|StatefulSet
      name: redis-hive
    patch: |-
      - {op: test, path: /kind, value: StatefulSet}
      - {op: test, path: /spec/template/spec/volumes/0/name, value: data}
      - {op: remove, path: /spec/template/spec/volumes/0}
      - op: add
        path: /spec/volumeClaimTemplates
        value:
          - apiVersion: v1
            kind: PersistentVolumeClaim
            metadata: {name: data}
            spec:
              accessModes: [ReadWriteOnce]
              resources: {requests: {storage: 8Gi}}
      - {op: add, path: /spec/persistentVolumeClaimRetentionPolicy, value: {whenDeleted: Retain, whenScaled: Retain}}
      - {op: add, path: /spec/template/spec/initContainers/0/env/-, value: {name: HIVE_PERSISTENCE, value: aof}}
      - {op: add, path: /spec/template/spec/initContainers/0/env/-, value: {name: REDIS_APPENDFSYNC, value: always}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: HIVE_PERSISTENCE, value: aof}}
      - {op: add, path: /spec/template/spec/containers/0/volumeMounts/-, value: {name: data, mountPath: /data}}
