# Alert rules for Prometheus. The description says what to do next, and the runbook is a page of this
# repository. `severity: page` is worth to wake somebody; `ticket` can wait until the morning.
groups:
  - name: remora-cluster
    rules:
      - alert: RemoraAgentDown
        expr: up{job="remora"} == 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "The agent at {{ $labels.instance }} does not answer"
          description: >-
            See why it ended: `systemctl status remora` or the log of its container. `remora members` at
            another agent shows whether the cluster misses it, too.
          runbook: docs/reference/cluster.md#exit-codes
      - alert: RemoraNoLeader
        expr: etcd_server_has_leader == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} knows no leader: writes fail, and reads come from memory"
          description: >-
            Run `remora status` on it: the first problem lists the servers to start. If most of them are lost
            for good, go on with one of the others by `remora recover`.
          runbook: docs/guides/operations.md#recover-from-a-lost-quorum
      - alert: RemoraLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 4
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has seen {{ $value | humanize }} new leaders in 15 minutes"
          description: >-
            Look for a slow network between the servers or a slow disk: RemoraSlowDisk, and the log of the
            servers that lost the leadership.
          runbook: docs/guides/troubleshooting.md#frequent-leader-elections
      - alert: RemoraDiskFull
        expr: remora_raft_disk_full == 1
        labels: { severity: page }
        annotations:
          summary: "The disk of {{ $labels.instance }} has no room for the log"
          description: >-
            Enlarge the volume, or delete the directory `lost` in the data directory. Delete nothing else
            there. Writes work again without a restart.
          runbook: docs/guides/troubleshooting.md#fix-a-full-disk
      - alert: RemoraLogDeleted
        expr: remora_raft_log_deleted == 1
        labels: { severity: page }
        annotations:
          summary: "Log files of {{ $labels.instance }} were deleted"
          description: Save a backup before you restart the server. It needs a quorum of other servers to start again.
          runbook: docs/guides/troubleshooting.md#log-files-were-deleted
      - alert: RemoraSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for an fsync"
          description: >-
            Every write waits for it. Find who else writes to the disk (`iostat -x 1`), or move the data
            directory to a faster one.
          runbook: docs/reference/cluster.md#move-a-server
      - alert: RemoraQuota
        # Servers that are far too small for their quota stop writes earlier.
        expr: >-
          remora_storage_quota_used_bytes / etcd_server_quota_backend_bytes > 0.8
          or remora_storage_live_bytes / remora_storage_live_max_bytes > 0.8
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The data takes {{ $value | humanizePercentage }} of the quota"
          description: >-
            Writes fail at 100 %. Delete keys, or raise the quota. `remora status` says how.
          runbook: docs/guides/troubleshooting.md#fix-database-space-exceeded
      - alert: RemoraCapacity
        expr: max by (job) (remora_storage_small_servers) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} of the servers are too small for the quota"
          description: >-
            They stay behind, or writes stop, before it is reached. `remora status` shows whose memory or disk is too
            small. Enlarge it, or lower the quota.
          runbook: docs/reference/capacity.md#a-server-that-is-too-small
      - alert: RemoraDiskLow
        expr: remora_storage_disk_low == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full"
          description: >-
            Delete other files on the volume of its data directory, or enlarge the volume.
          runbook: docs/guides/troubleshooting.md#fix-a-full-disk
      - alert: RemoraServersDiffer
        expr: remora_cluster_replicas_differ == 1
        labels: { severity: page }
        annotations:
          summary: "The servers hold different data, says {{ $labels.instance }}"
          description: >-
            Save a backup from each server (`remora snapshot save`), and compare them before you write more.
          runbook: docs/guides/troubleshooting.md#servers-that-differ
      - alert: RemoraWritesFail
        expr: rate(remora_cluster_proposal_failures_total[5m]) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "Writes through {{ $labels.instance }} have failed for 5 minutes"
          description: >-
            `remora status` on it says why: no leader, a full disk, or the quota.
          runbook: docs/guides/troubleshooting.md#writes-fail
      - alert: RemoraCertificateNotRenewed
        # Renewal is due by four fifths of the lifetime. With `unless`, the rule also covers older
        # agents, which do not report the lifetime.
        expr: >-
          remora_cluster_certificate_seconds < 43200
          unless remora_cluster_certificate_seconds > remora_cluster_certificate_lifetime_seconds / 6
        labels: { severity: ticket }
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: >-
            An agent renews it long before. `remora status` on it says why it could not: most often it does
            not reach a server, or its clock is wrong. Once the certificate has expired, the others reject
            the agent until it has renewed it.
          runbook: docs/guides/troubleshooting.md#the-agent-does-not-join-the-cluster
      - alert: RemoraClockSkew
        expr: abs(remora_cluster_clock_offset_seconds) > 30
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the servers' by {{ $value | humanizeDuration }}"
          description: >-
            Synchronize it, for example with NTP. From 10 minutes on, new connections between agents can
            fail. No restart is needed.
          runbook: docs/reference/clocks.md

  - name: remora-agents
    rules:
      - alert: RemoraStaleAnswers
        expr: remora_dns_staleness_seconds > 10
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has lost its cluster for {{ $value | humanizeDuration }}"
          description: >-
            It answers lookups from memory, and they get out of date. Check the way to port 8300 of the
            servers, then `remora status` on it.
          runbook: docs/guides/monitoring.md
      - alert: RemoraMemory
        expr: remora_memory_used_bytes / remora_memory_limit_bytes > 0.8
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory"
          description: >-
            It has shrunk its caches, and will refuse requests that need more. Give it more memory, or reduce
            its data, its clients or its edges.
          runbook: docs/reference/capacity.md#when-memory-runs-short
      - alert: RemoraEdgeMemory
        expr: remora_storage_replica_bytes / remora_storage_replica_max_bytes > 0.8
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The data takes {{ $value | humanizePercentage }} of what {{ $labels.instance }} can hold"
          description: >-
            At 100 % it holds only the keys in use. If the catalog alone is that large, its lookups go stale.
            Give it more memory, or limit what it replicates by a join token with policies.
          runbook: docs/reference/capacity.md#edges-and-relays
      - alert: RemoraLinkDown
        expr: max without (instance, pod) (remora_link_up) == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "The link to {{ $labels.datacenter }} is down"
          description: >-
            Lookups use its last catalog until `max_stale`, and then fail. `remora status` shows the cause.
      - alert: RemoraEdgeProblems
        expr: max without (instance, pod) (remora_edges_critical + remora_edges_warning) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} edges or relays report problems"
          description: >-
            A template, reload, upstream, certificate or config has failed there. `remora status` at a
            server lists the causes.
          runbook: docs/reference/cluster.md#problems-of-edges
      - alert: RemoraHeartbeatsMissed
        expr: increase(remora_presence_missed_beats_total[5m]) > 10
        labels: { severity: ticket }
        annotations:
          summary: "Heartbeats of {{ $labels.instance }} get lost"
          description: >-
            If they stay away, its services count as critical. Look for lost packets or a loaded machine
            between it and the leader (`remora servers`).
          runbook: docs/guides/troubleshooting.md#my-service-is-not-found
      - alert: RemoraServiceWithoutInstance
        expr: remora_proxy_endpoints == 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Apps on {{ $labels.instance }} call {{ $labels.service }}, which has no healthy instance"
          description: >-
            `remora checks {{ $labels.service }}` shows the output of the checks that fail.
          runbook: docs/guides/troubleshooting.md#my-service-is-not-found
      - alert: RemoraUpstreamErrors
        expr: >-
          sum by (instance, service) (rate(remora_proxy_requests_total{class="5xx"}[5m]))
          / sum by (instance, service) (rate(remora_proxy_requests_total[5m])) > 0.05
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls from {{ $labels.instance }} to {{ $labels.service }} fail"
          description: >-
            `remora upstreams {{ $labels.service }}` on it shows which instances fail, and with which error.
          runbook: docs/guides/troubleshooting.md#connections-to-the-service-fail
      - alert: RemoraUpstreamFull
        expr: rate(remora_proxy_refused_total[5m]) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} rejects connections to {{ $labels.service }}: too many are open"
          description: >-
            See with `remora top` whether the instances have become slow. If they are well, raise
            `max_connections` of the upstream.
          runbook: docs/guides/load-balancing.md
      - alert: RemoraFileWaits
        expr: remora_files_waiting == 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} waits for a key or an instance"
          description: >-
            `remora status` on it names what is missing. The old file stays in use.
          runbook: docs/guides/troubleshooting.md#the-agent-is-not-ready
      - alert: RemoraBackupOld
        expr: remora_backup_age_seconds > 26 * 3600
        labels: { severity: ticket }
        annotations:
          summary: "The last backup of {{ $labels.instance }}'s cluster is {{ $value | humanizeDuration }} old"
          description: >-
            The job that saves backups has stopped or fails: read its log. This rule expects one backup a day.
            An age of decades means that the agents' CA was rotated after the last backup.
          runbook: docs/reference/backups.md
      - alert: RemoraFileFails
        expr: increase(remora_files_failures_total[10m]) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} cannot be rendered or written"
          description: >-
            `remora status` on it has the error, with the line of the template. The old file stays in use.
          runbook: docs/guides/templates.md
      - alert: RemoraReloadFails
        expr: increase(remora_files_reload_failures_total[10m]) > 0
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "A program on {{ $labels.instance }} does not reload its new files"
          description: >-
            `remora status` on it has the output of the reload command. The program still uses the old file.
          runbook: docs/guides/templates.md
      - alert: RemoraTlsFilesInvalid
        expr: remora_http_tls_stale == 1
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} cannot use the new files of http.tls"
          description: >-
            The old ones stay in use. `remora status` on it names the file and the reason.
          runbook: docs/guides/tls.md
      - alert: RemoraTlsCertificateEnds
        expr: >-
          remora_http_tls_certificate_seconds < 1209600
          unless remora_http_tls_certificate_seconds > remora_http_tls_certificate_lifetime_seconds / 6
        labels: { severity: ticket }
        annotations:
          summary: "The http.tls certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          description: >-
            Put a new certificate in the place of the old one. The agent takes it without a restart.
          runbook: docs/guides/tls.md
      - alert: RemoraDnsLimited
        expr: rate(remora_dns_limited_total[5m]) > 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} drops DNS queries of clients that send too many"
          description: >-
            Find the client in the network's logs. If its rate is right, raise `dns.rate_limit`.
          runbook: docs/guides/dns.md
