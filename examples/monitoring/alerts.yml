# Alerts for the jobs of prometheus.yml.
groups:
  - name: pontoon-managers
    rules:
      - alert: PontoonTargetDown
        expr: up{job=~"apiserver|kubelet|kube-state-metrics"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Prometheus cannot scrape {{ $labels.job }} at {{ $labels.instance }}.'
      - alert: PontoonNoManager
        expr: absent(up{job="apiserver"} == 1)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Prometheus reaches no manager.'
      - alert: PontoonNoLeader
        expr: pontoon_raft_has_leader{job="apiserver"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The manager {{ $labels.instance }} knows no leader, and cannot write. See `pontoon status`.'
      - alert: PontoonLeaderChanges
        expr: increase(pontoon_raft_leader_changes_total{job="apiserver"}[15m]) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The leader changes often. Check the disks of the managers, and their network.'
      - alert: PontoonWritesRefused
        expr: pontoon_store_refuses_writes{job="apiserver"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The manager {{ $labels.instance }} cannot write its log. Its disk may be full.'
      - alert: PontoonStoreNearQuota
        expr: max(pontoon_store_keys_bytes{job="apiserver"} / pontoon_store_quota_bytes{job="apiserver"}) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The store uses {{ $value | humanizePercentage }} of its quota. Delete data, or raise `store-quota`.'
      - alert: PontoonStoreFull
        expr: max(pontoon_store_keys_bytes{job="apiserver"} / pontoon_store_quota_bytes{job="apiserver"}) >= 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The store has reached its quota, and refuses new data. Delete data, or raise `store-quota`.'
      - alert: PontoonSlowDisk
        expr: histogram_quantile(0.99, rate(pontoon_raft_fsync_duration_seconds_bucket{job="apiserver"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'An fsync of the manager {{ $labels.instance }} takes up to {{ $value | humanizeDuration }}.'
      - alert: PontoonApiErrors
        expr: |
          sum(rate(apiserver_request_total{job="apiserver", verb!="CONNECT", code=~"5.."}[5m]))
          / sum(rate(apiserver_request_total{job="apiserver", verb!="CONNECT"}[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The Kubernetes API fails {{ $value | humanizePercentage }} of its requests.'
      - alert: PontoonApiSlow
        expr: histogram_quantile(0.99, sum by (le) (rate(apiserver_request_duration_seconds_bucket{job="apiserver", verb!="LIST"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Requests of the Kubernetes API take up to {{ $value | humanizeDuration }}.'
  - name: pontoon-nodes
    rules:
      - alert: PontoonNodeNotReady
        expr: kube_node_status_condition{job="kube-state-metrics", condition="Ready", status="true"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The node {{ $labels.node }} is not ready. `kubectl describe node` says why.'
      - alert: PontoonNodePressure
        expr: kube_node_status_condition{job="kube-state-metrics", condition=~".*Pressure", status="true"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The node {{ $labels.node }} has {{ $labels.condition }}, and evicts pods.'
      - alert: PontoonNodeCertificateExpires
        expr: pontoon_node_certificate_expiration_timestamp_seconds{job="kubelet"} - time() < 7 * 86400
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: 'The certificate of the node {{ $labels.node }} was not renewed, and expires in {{ $value | humanizeDuration }}.'
      - alert: PontoonNftablesFails
        expr: increase(pontoon_nftables_commit_failures_total{job="kubelet"}[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The node {{ $labels.node }} cannot write its rules. See `pontoon doctor` there.'
      - alert: PontoonDnsFails
        expr: |
          sum by (node) (rate(pontoon_dns_responses_total{job="kubelet", rcode="SERVFAIL"}[5m]))
          / sum by (node) (rate(pontoon_dns_responses_total{job="kubelet"}[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'DNS on {{ $labels.node }} fails {{ $value | humanizePercentage }} of its queries. Check the servers in its resolv.conf.'
      - alert: PontoonFilesRunOut
        expr: process_open_fds{job="kubelet"} / process_max_fds{job="kubelet"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The daemon of {{ $labels.node }} has {{ $value | humanizePercentage }} of the files that it may open.'
  - name: pontoon-applications
    rules:
      - alert: PontoonPodCannotStart
        expr: max_over_time(kube_pod_container_status_waiting_reason{job="kube-state-metrics", reason!~"ContainerCreating|PodInitializing"}[5m]) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The pod {{ $labels.namespace }}/{{ $labels.pod }} is in {{ $labels.reason }}.'
      - alert: PontoonPodsUnschedulable
        expr: sum(scheduler_pending_pods{job="apiserver", queue="unschedulable"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} pods fit on no node. `kubectl describe pod` says why.'
      - alert: PontoonDeploymentLacksPods
        expr: |
          kube_deployment_spec_replicas{job="kube-state-metrics"}
          > kube_deployment_status_replicas_available{job="kube-state-metrics"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The Deployment {{ $labels.namespace }}/{{ $labels.deployment }} lacks available pods.'
      - alert: PontoonStatefulSetLacksPods
        expr: |
          kube_statefulset_replicas{job="kube-state-metrics"}
          > kube_statefulset_status_replicas_ready{job="kube-state-metrics"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The StatefulSet {{ $labels.namespace }}/{{ $labels.statefulset }} lacks ready pods.'
      - alert: PontoonJobFailed
        expr: kube_job_failed{job="kube-state-metrics", condition="true"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The Job {{ $labels.namespace }}/{{ $labels.job_name }} has failed. Deleting it ends this alert.'
      - alert: PontoonVolumeFillsUp
        expr: kubelet_volume_stats_available_bytes{job="kubelet"} / kubelet_volume_stats_capacity_bytes{job="kubelet"} < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The claim {{ $labels.namespace }}/{{ $labels.persistentvolumeclaim }} has {{ $value | humanizePercentage }} left.'
      - alert: PontoonIngressErrors
        expr: |
          sum by (namespace, ingress) (rate(pontoon_proxy_requests_total{job="kubelet", status="5xx"}[5m]))
          / sum by (namespace, ingress) (rate(pontoon_proxy_requests_total{job="kubelet"}[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The Ingress {{ $labels.namespace }}/{{ $labels.ingress }} fails {{ $value | humanizePercentage }} of its requests.'
      - alert: PontoonCertificateExpires
        expr: |
          (pontoon_certificate_expiration_timestamp_seconds{job="kube-state-metrics"} - time())
          / (pontoon_certificate_expiration_timestamp_seconds{job="kube-state-metrics"}
            - pontoon_certificate_not_before_timestamp_seconds{job="kube-state-metrics"}) < 0.25
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'The certificate in {{ $labels.namespace }}/{{ $labels.secret }} has less than a quarter of its time left. See `pontoon ingress ls`.'
  - name: pontoon-backups
    rules:
      - alert: PontoonBackupFails
        expr: pontoon_backup_problems{job="kube-state-metrics", cause="failed"} > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} backups keep failing. `pontoon backup status` says why.'
      - alert: PontoonBackupOverdue
        expr: pontoon_backup_problems{job="kube-state-metrics", cause="overdue"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} backups are overdue. See `pontoon backup status`.'
      - alert: PontoonBackupCheckFails
        expr: pontoon_backup_problems{job="kube-state-metrics", cause="check"} > 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: 'A check or a test restore of the backups has failed, so a restore may fail, too. See `pontoon backup status`.'
      - alert: PontoonBackupNeedsCare
        expr: pontoon_backup_problems{job="kube-state-metrics", cause=~"prune|settings"} > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'The backups have a problem with their {{ $labels.cause }}. See `pontoon backup status`.'
      - alert: PontoonBackupsExposed
        expr: pontoon_backup_exposed{job="kube-state-metrics"} > 0
        for: 1d
        labels: {severity: info}
        annotations:
          summary: 'A hacked node could read or delete all backups. `pontoon backup status` says what to do.'
      - alert: PontoonCopiesStopped
        expr: pontoon_backup_problems{job="kube-state-metrics", cause="copies"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The copies of {{ $value }} volumes have stopped. `pontoon backup status` says why.'
      - alert: PontoonReplicationNeedsCare
        expr: pontoon_volume_replication_problems{job="kube-state-metrics"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} replicated volumes lack a current copy, or their copies differ. See `pontoon volume ls -A`.'
      - alert: PontoonVolumesUnprotected
        expr: pontoon_backup_unprotected_volumes{job="kube-state-metrics"} > 0
        for: 1d
        labels: {severity: info}
        annotations:
          summary: '{{ $value }} volumes have neither copies nor backups. Run `pontoon backup setup`, or opt them out.'
