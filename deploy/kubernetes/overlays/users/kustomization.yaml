# Users of applications. Needs a Secret redis-hive-users with a key for each of them.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization

resources:
  - ../../base

components:
  - ../../components/users

configMapGenerator:
  - name: redis-hive-users
    files:
      - users.acl
    options:
      # Without a hash in the name, a change reaches the running pods and replaces none.
      disableNameSuffixHash: true
      labels:
        app.kubernetes.io/name: redis-hive
        app.kubernetes.io/instance: redis-hive
        app.kubernetes.io/part-of: redis-hive
