# Prometheus alert rules for Blockhouse. The manual's page alerts.md describes them.
#
# Most rules follow the problems of "clusteradm status", so "clusteradm problem ack" silences them.
# Only the leader exports these problems. The rules drop the label "instance" and look back one
# minute, so an alert keeps its identity and keeps firing while the cluster elects a new leader.
# Keep each "for" of such a rule longer than that minute, or a single sample fires the alert.
groups:
  - name: blockhouse
    interval: 15s
    rules:
      - alert: BlockhouseClusterUnreachable
        expr: max by (cluster) (up{job=~"blockhouse.*"}) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus cannot scrape any node of cluster {{ $labels.cluster }}.
          description: All nodes are down or have restarted without quorum, or the certificate of Prometheus is no longer valid. No other alert can fire.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#prometheus-cannot-scrape-a-node

      - alert: BlockhouseNodeNotScraped
        expr: sum by (cluster) (up{job=~"blockhouse.*"}) < max by (cluster) (blockhouse_active_nodes)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus does not scrape every running node of cluster {{ $labels.cluster }}.
          description: Most alerts cannot fire while a node that is not scraped is the leader.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#prometheus-cannot-scrape-a-node

      - alert: BlockhouseNoQuorum
        expr: max by (cluster) (blockhouse_quorate) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Cluster {{ $labels.cluster }} has no quorum.
          description: Volumes are not served and services are stopped until a majority of the voters is online.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#quorum-is-lost

      - alert: BlockhouseQuorumAtRisk
        expr: max by (cluster) (max_over_time(blockhouse_problems{code=~"cluster.(quorum-at-risk|running-alone|arbiter-unavailable)"}[1m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The loss of another voter stops cluster {{ $labels.cluster }}.
          description: A voter or the arbiter is down.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#quorum-is-at-risk

      - alert: BlockhouseNodeDown
        expr: max by (cluster, name) (max_over_time(blockhouse_problems{code=~"node.(suspect|lost|fenced|stopped|kept-out|flapping)"}[1m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.name }} of cluster {{ $labels.cluster }} is down.
          description: The node is not an active member of the cluster.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#a-node-is-down

      - alert: BlockhouseFencePending
        expr: max by (cluster, name) (max_over_time(blockhouse_problems{code="node.lost"}[1m]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.name }} of cluster {{ $labels.cluster }} is lost and has not been fenced.
          description: Locks, GFS2 filesystems and services that depend on the node are blocked.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#a-fence-is-pending

      - alert: BlockhouseVolumeDown
        expr: max by (cluster, name) (max_over_time(blockhouse_problems{kind="volume", severity="faulted"}[1m]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Volume {{ $labels.name }} of cluster {{ $labels.cluster }} is down.
          description: No node serves the volume, so the I/O of its hosts blocks.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#a-volume-is-down

      - alert: BlockhouseVolumeDegraded
        expr: max by (cluster, name) (max_over_time(blockhouse_problems{kind="volume", severity="degraded"}[1m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Volume {{ $labels.name }} of cluster {{ $labels.cluster }} is degraded.
          description: The volume is served, but may not survive the next fault.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#a-volume-is-degraded

      - alert: BlockhouseDiskFilling
        expr: max by (cluster, name) (max_over_time(blockhouse_problems{code=~"node.(volume-disk|data-dir)-filling"}[1m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A disk of node {{ $labels.name }} in cluster {{ $labels.cluster }} is filling up.
          description: The disk has reached storage.warn_percent. Run clusteradm node capacity.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#a-disk-is-filling-up

      - alert: BlockhouseDiskFull
        expr: max by (cluster, name) (max_over_time(blockhouse_problems{code=~"node.(volume-disk|data-dir)-full"}[1m]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A disk of node {{ $labels.name }} in cluster {{ $labels.cluster }} is full.
          description: Replicas on the disk cannot allocate new blocks.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#a-disk-is-full

      - alert: BlockhouseServiceDown
        expr: max by (cluster, name) (max_over_time(blockhouse_problems{kind="service", severity="faulted"}[1m]))
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: Service {{ $labels.name }} of cluster {{ $labels.cluster }} is not running.
          description: Run clusteradm service show {{ $labels.name }}.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#a-service-does-not-run

      - alert: BlockhouseShareFull
        expr: max by (cluster, name) (max_over_time(blockhouse_problems{code="share.full"}[1m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Share {{ $labels.name }} of cluster {{ $labels.cluster }} is full or almost full.
          description: Writes fail when the share reaches its quota.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#a-share-is-full

      - alert: BlockhouseCredentialExpiring
        expr: max by (cluster, kind, name) (max_over_time(blockhouse_problems{code=~"credential.(expiring|expired)|node.certificate-expiring"}[1m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A credential of cluster {{ $labels.cluster }} expires soon or has expired.
          description: clusteradm status shows how to renew it ({{ $labels.kind }} {{ $labels.name }}).
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#a-credential-expires

      # The limit suits every schedule up to a monthly one. Lower it to match your schedules.
      - alert: BlockhouseBackupMissing
        expr: |
          time() - max by (cluster, volume) (blockhouse_backup_last_good_timestamp_seconds) > 35 * 86400
          and max by (cluster, volume) (blockhouse_backup_last_success_timestamp_seconds) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Volume {{ $labels.volume }} of cluster {{ $labels.cluster }} has no good backup from the last 35 days.
          description: Run clusteradm volume show {{ $labels.volume }}.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#a-volume-has-no-recent-backup

      - alert: BlockhouseProblem
        expr: |
          max by (cluster, code, name) (max_over_time(blockhouse_problems{
            severity=~"degraded|faulted", kind!="volume",
            code!~"node.(suspect|lost|fenced|stopped|kept-out|flapping)",
            code!~"cluster.(quorum-at-risk|running-alone|arbiter-unavailable)",
            code!~"node.(volume-disk|data-dir)-filling|node.(volume-disk|data-dir)-full",
            code!~"credential.(expiring|expired)|node.certificate-expiring",
            code!="share.full",
          }[1m]))
          unless on (cluster, code, name) max_over_time(blockhouse_problems{kind="service", severity="faulted"}[1m])
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Cluster {{ $labels.cluster }} has the problem {{ $labels.code }}{{ with $labels.name }} ({{ . }}){{ end }}.
          description: clusteradm status shows the cause and the next command.
          runbook_url: https://github.com/blockhouse-san/blockhouse/blob/main/docs/manual/troubleshooting.md#an-alert-names-a-problem-code
