# Unit tests of RedisHiveBucketBackupOld with `alertAfterHours: 2`, for promtool.
rule_files: [rules.yaml]
evaluation_interval: 5m
tests:
  - name: the backups stop after one hour, and return after five
    interval: 5m
    input_series:
      - &created {series: 'kube_cronjob_created{namespace="shop", cronjob="cache-upload"}', values: 0x72}
      - {series: 'kube_cronjob_status_last_successful_time{namespace="shop", cronjob="cache-upload"}', values: _x12 3600x47 18000x12}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 2h55m, exp_samples: []}
      - expr: ALERTS
        eval_time: 3h15m
        exp_samples: &firing
          - labels: ALERTS{alertname="RedisHiveBucketBackupOld", alertstate="firing", severity="warning", namespace="shop", cronjob="cache-upload"}
            value: 1
      - {expr: ALERTS, eval_time: 5h5m, exp_samples: []}

  - name: there never was a backup, and those of other releases do not hide that
    interval: 5m
    input_series:
      - *created
      - {series: 'kube_cronjob_status_last_successful_time{namespace="test", cronjob="cache-upload"}', values: 0+300x72}
      - {series: 'kube_cronjob_status_last_successful_time{namespace="shop", cronjob="queue-upload"}', values: 0+300x72}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 1h55m, exp_samples: []}
      - {expr: ALERTS, eval_time: 2h15m, exp_samples: *firing}

  - name: kube-state-metrics is missing
    interval: 5m
    input_series: []
    promql_expr_test:
      - {expr: ALERTS, eval_time: 15m, exp_samples: *firing}
