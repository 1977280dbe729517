# Prometheus alerting rules for a Kontiki cluster.
#
# They need one job that scrapes /metrics on port 6443 of each server, and whose name starts with "kontiki". With several
# clusters in one Prometheus, give each its own job.
groups:
  - name: kontiki-store
    rules:
      - alert: KontikiServerDown
        expr: up{job=~"kontiki.*"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "The server {{ $labels.instance }} does not answer."
          description: "Run `kontiki status` on another server."
      - alert: KontikiAllServersDown
        expr: max by (job) (up{job=~"kontiki.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No server answers."
          description: "Pods keep running, but nothing can be changed or replaced."
      - alert: KontikiNoLeader
        expr: etcd_server_has_leader{job=~"kontiki.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The server {{ $labels.instance }} has no leader."
          description: "It cannot reach a majority of the servers. `kontiki status` shows which are missing."
      - alert: KontikiQuorumAtRisk
        # No more than a bare majority answers and has a leader, although other members exist.
        expr: |
          sum by (job) (etcd_server_has_leader{job=~"kontiki.*"})
            <= floor((max by (job) (etcd_network_known_peers >= 2) + 1) / 2) + 1
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "The loss of one more server would stop the cluster."
          description: "Repair the missing server, or replace it after `kontiki member remove`."
      - alert: KontikiFrequentElections
        expr: increase(etcd_server_leader_changes_seen_total{job=~"kontiki.*"}[15m]) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The server {{ $labels.instance }} has seen {{ $value | humanize }} leaders in 15 minutes."
          description: "Look for a lossy network or an overloaded server."
      - alert: KontikiSlowFsync
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~"kontiki.*"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One fsync in a hundred takes {{ $value | humanizeDuration }} on {{ $labels.instance }}."
          description: "Writes wait for the disk. Move busy pods away from it, or use a faster one."
      - alert: KontikiDatabaseNearQuota
        expr: |
          etcd_mvcc_db_total_size_in_bytes{job=~"kontiki.*"} / (etcd_server_quota_backend_bytes > 0) > 0.8
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "The database of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its quota."
          description: "At the quota, the cluster refuses writes. Delete objects, or raise --quota-backend-bytes."
      - alert: KontikiDiskShortForSnapshot
        # As in `kontiki status`: the data can still grow by a quarter. A single server never gets a snapshot.
        expr: |
          kontiki_store_disk_free_bytes{job=~"kontiki.*"}
            < on (job) group_left () 1.5 * max by (job) (kontiki_store_snapshot_needs_bytes)
          and on (job, instance) etcd_network_known_peers > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running out of disk space to catch up after an outage."
          description: "Free or add disk space there, or delete objects. `kontiki status` says how much it needs."

  - name: kontiki-backups
    rules:
      - alert: KontikiBackupOld
        # Backups are due every 12 hours. A new cluster has none yet.
        expr: |
          time() - min by (job) (process_start_time_seconds{job=~"kontiki.*"}) > 13 * 3600
          unless time() - max by (job) (kontiki_backup_last_success_timestamp_seconds) < 25 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "No server has a backup of the last 25 hours."
          description: "`kontiki backup save` makes one, or says why it cannot."
      - alert: KontikiBackupFailing
        expr: increase(kontiki_backup_failures_total{job=~"kontiki.*"}[12h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A backup has failed on {{ $labels.instance }}."
          description: "The server's log has the cause."

  - name: kontiki-control-plane
    rules:
      - alert: KontikiApiErrors
        expr: |
          sum by (job, instance) (rate(apiserver_request_total{job=~"kontiki.*", code=~"5.."}[5m]))
            / sum by (job, instance) (rate(apiserver_request_total[5m])) > 0.05
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.instance }} fail."
          description: "Common causes are a store without a leader and a webhook that is down."
      - alert: KontikiApiSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(apiserver_request_sli_duration_seconds_bucket{job=~"kontiki.*", scope="resource"}[5m])
          )) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One request in a hundred takes {{ $value | humanizeDuration }} on {{ $labels.instance }}."
          description: "Look for slow disks, slow webhooks and clients that flood the server."
      - alert: KontikiApiOverloaded
        expr: |
          sum by (job, instance) (rate(apiserver_request_terminations_total{job=~"kontiki.*"}[5m]))
            / sum by (job, instance) (rate(apiserver_request_total[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses or gives up {{ $value | humanizePercentage }} of its requests."
          description: "The audit log shows who sends them."
      - alert: KontikiAggregatedApiDown
        expr: max by (job, name) (aggregator_unavailable_apiservice{job=~"kontiki.*"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The APIService {{ $labels.name }} does not answer."
          description: "`kubectl describe apiservice {{ $labels.name }}` has the cause."
      - alert: KontikiControllerBacklog
        expr: min_over_time(workqueue_depth{job=~"kontiki.*"}[15m]) > 100
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The controller {{ $labels.name }} does not keep up."
          description: "The leader's log shows the requests that fail."
      - alert: KontikiPodsUnschedulable
        expr: max by (job) (max_over_time(scheduler_pending_pods{job=~"kontiki.*", queue="unschedulable"}[5m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} pods fit on no node."
          description: "`kontiki why POD` explains it."

  - name: kontiki-nodes
    rules:
      - alert: KontikiNodeDown
        expr: max by (job, node) (kontiki_node_condition{job=~"kontiki.*", condition="Ready"}) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The node {{ $labels.node }} is not ready."
          description: "If its machine is gone for good, run `kubectl delete node {{ $labels.node }}`."
      - alert: KontikiNodeUnhealthy
        expr: max by (job, node, condition) (kontiki_node_condition{job=~"kontiki.*", condition!="Ready"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The node {{ $labels.node }} has the condition {{ $labels.condition }}."
          description: "`kubectl describe node {{ $labels.node }}` has the details."

  - name: kontiki-certificates
    rules:
      - alert: KontikiCaExpiring
        expr: min by (job) (kontiki_ca_expiration_timestamp_seconds{job=~"kontiki.*"}) - time() < 90 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The cluster's CA expires in {{ $value | humanizeDuration }}."
          description: "Replace it with `kontiki rotate`."
      - alert: KontikiNodeCertificateExpiring
        # Prometheus 3 stores the bound of 30 days in the second form, and older ones as it is served.
        expr: |
          sum by (job) (
            rate(kontiki_node_certificate_expiration_seconds_bucket{job=~"kontiki.*", le=~"2592000|2.592e.06"}[10m])
          ) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A node's certificate expires within 30 days."
          description: "Agents that were started with --kubeconfig need a new one. See `kontiki kubeconfig list`."
