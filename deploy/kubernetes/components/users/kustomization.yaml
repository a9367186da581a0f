# Gives Redis the users in users.acl of the ConfigMap redis-hive-users, which your overlay makes. Their passwords are
# the keys of the Secret redis-hive-users.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component

patches:
  - target:
      kind: Deployment|StatefulSet
      name: redis-hive
    patch: |-
      - op: add
        path: /spec/template/spec/volumes/-
        value:
          name: users
          configMap: {name: redis-hive-users, defaultMode: 0444}
      - op: add
        path: /spec/template/spec/volumes/-
        value:
          name: user-passwords-0
          secret: {secretName: redis-hive-users, defaultMode: 0440}
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: {name: users, mountPath: /etc/redis-hive-users, readOnly: true}
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: {name: user-passwords-0, mountPath: /etc/redis-hive-passwords/redis-hive-users, readOnly: true}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: HIVE_USERS_FILE, value: /etc/redis-hive-users/users.acl}
