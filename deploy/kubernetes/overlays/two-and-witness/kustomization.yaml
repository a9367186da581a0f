# Two copies of the data, and a witness on a third node that keeps them from being two masters.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - ../../base

components:
  - ../../components/statefulset
  - ../../components/witness
  - ../../components/quorum

replicas:
  - name: redis-hive
    count: 2

configMapGenerator:
  - name: redis-hive-settings
    behavior: merge
    literals:
      # Other names or another number of replicas need another list.
      - HIVE_MEMBERS=redis-hive-0,redis-hive-1,redis-hive-witness-0:witness
      - HIVE_STOP_GRACE_PERIOD=600s
