# Redis speaks TLS, and cert-manager issues and renews the certificate, with a CA for this hive alone.
tls:
  certManager:
    enabled: true
