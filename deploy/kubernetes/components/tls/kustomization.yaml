# Redis speaks TLS only, on the same port; clients' TLS passes through the hive untouched. Needs a Secret
# redis-hive-tls with ca.crt, tls.crt and tls.key, as cert-manager makes it: for the DNS names of the
# write and read Services and for redis-hive, by which the hives know every Redis.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

configMapGenerator:
  - name: redis-hive
    behavior: merge
    files:
      - tls.conf
  - name: redis-hive-settings
    behavior: merge
    literals:
      - HIVE_REDIS_TLS=true
      - HIVE_REDIS_CA=/etc/redis-hive-tls/ca.crt
      - HIVE_REDIS_CERT=/etc/redis-hive-tls/tls.crt
      - HIVE_REDIS_KEY=/etc/redis-hive-tls/tls.key
      - HIVE_REDIS_TLS_SERVER_NAME=redis-hive

patches:
  - target:
      kind: Deployment|StatefulSet
      name: redis-hive
    patch: |-
      - op: add
        path: /spec/template/spec/volumes/-
        value:
          name: tls
          secret:
            secretName: redis-hive-tls
            defaultMode: 0440
      - op: add
        path: /spec/template/spec/initContainers/0/volumeMounts/-
        value: {name: tls, mountPath: /etc/redis-hive-tls, readOnly: true}
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: {name: tls, mountPath: /etc/redis-hive-tls, readOnly: true}
      # Redis logs an error for each failed TLS handshake, so the probe speaks TLS too.
      - op: replace
        path: /spec/template/spec/initContainers/0/livenessProbe/exec/command/2
        value: >-
          $(command -v redis-cli || command -v valkey-cli)
          --tls --insecure --cert /etc/redis-hive-tls/tls.crt --key /etc/redis-hive-tls/tls.key ping; true
  # The settings above name files that a witness does not have.
  - target:
      kind: StatefulSet
      name: redis-hive-witness
    patch: |-
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: HIVE_REDIS_TLS, value: ""}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: HIVE_REDIS_CA, value: ""}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: HIVE_REDIS_CERT, value: ""}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: HIVE_REDIS_KEY, value: ""}}
      - {op: add, path: /spec/template/spec/containers/0/env/-, value: {name: HIVE_REDIS_TLS_SERVER_NAME, value: ""}}
