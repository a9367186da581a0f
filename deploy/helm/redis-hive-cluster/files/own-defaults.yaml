# `helm upgrade --reuse-values` ignores values.yaml, so a value that the installed release lacks comes from
# defaults.yaml, which belongs to the chart redis-hive. These values replace those of that file.
upgradeCheck:
  enabled: true
monitoring:
  rules:
    runbook: ""
podServices:
  enabled: false
hostnames:
  enabled: false
external:
  enabled: false
  hostname: ""
  firstPort: 0
  type: LoadBalancer
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  externalTrafficPolicy: ""
  waitSeconds: 0
  annotations: {}
