# Redis speaks TLS. Needs a Secret redis-hive-tls, with ca.crt, tls.crt and tls.key. As
# deploy/kubernetes/overlays/tls.
tls:
  enabled: true
