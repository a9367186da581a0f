# No acknowledged write is lost while one of the three copies at a time is missing. Writes stop while fewer than two of them
# are there.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - ../../base

components:
  - ../../components/statefulset
  - ../../components/quorum

configMapGenerator:
  - name: redis-hive-settings
    behavior: merge
    literals:
      - HIVE_SYNC_REPLICAS=1
      # With this, clients of the master read no data that can still be lost. Reads take a little longer.
      # - HIVE_SYNC_READS=on
      # Other names or another number of replicas need another list.
      - HIVE_MEMBERS=redis-hive-0,redis-hive-1,redis-hive-2
      - HIVE_STOP_GRACE_PERIOD=600s
