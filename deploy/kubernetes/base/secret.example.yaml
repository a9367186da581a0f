# An example, not part of the base: nobody should run with secrets that everybody can read. Make it by
#
#   umask 077
#   printf %s "$(openssl rand -hex 32)" >redis-password
#   printf %s "$(openssl rand -hex 32)" >hive-secret
#   kubectl create secret generic redis-hive --from-file=redis-password --from-file=hive-secret \
#     --from-file=application-password=redis-password
apiVersion: v1
kind: Secret
metadata:
  name: redis-hive
  labels:
    app.kubernetes.io/name: redis-hive
    app.kubernetes.io/instance: redis-hive
    app.kubernetes.io/part-of: redis-hive
type: Opaque
stringData:
  # What replicas and hives give to Redis: one line.
  redis-password: change-me
  # What applications read. It keeps one line while redis-password has two during a rotation.
  application-password: change-me
  # What hives prove to each other and to POST /switchover: one a line, the first is used, all are accepted.
  # At least 16 characters: this one is refused.
  hive-secret: change-me-too
