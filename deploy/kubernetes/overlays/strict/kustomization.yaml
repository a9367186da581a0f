# Never two masters: two of three nodes must follow a leader. The master takes writes only while a replica is connected;
# it does not wait until that replica has them.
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
      - HIVE_MIN_REPLICAS_TO_WRITE=1
      # Other names or another number of replicas need another list.
      - HIVE_MEMBERS=redis-hive-0,redis-hive-1,redis-hive-2
      - HIVE_STOP_GRACE_PERIOD=600s
