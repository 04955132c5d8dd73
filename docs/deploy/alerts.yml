# Made by `make docs`. In prometheus.yml: rule_files: [alerts.yml]
groups:
  - name: sadik
    rules:
      - alert: SadikCannotServe
        expr: "sadik_ready == 0"
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot read or write some keys: too few replicas are up, or the node is in trouble"
          description: "sadik doctor"
      - alert: SadikRequestsFail
        expr: "sum by (instance, code) (rate(sadik_client_errors_total{cause=\"cluster\"}[2m])) > 0"
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Requests through {{ $labels.instance }} keep failing with {{ $labels.code }}"
          description: "Look for nodes that are down or slow: sadik doctor"
      - alert: SadikRequestsHaveFailed
        expr: "sum by (instance, code) (increase(sadik_client_errors_total{cause=\"cluster\"}[10m])) > 0 unless on (instance, code) ALERTS{alertname=\"SadikRequestsFail\", alertstate=\"firing\"}"
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: "Some requests through {{ $labels.instance }} have failed with {{ $labels.code }}"
          description: "The dashboard shows when, and which nodes went down. A write that failed may have been applied"
      - alert: SadikRequestsAreRefused
        expr: "sum by (instance, code) (rate(sadik_client_errors_total{cause=\"request\", code!~\"QUOTA|THROTTLED\"}[10m])) > 0"
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.instance }} have got {{ $labels.code }} for half an hour"
          description: "Some program sends requests that are wrong or forbidden. Its log has the text of the error"
      - alert: SadikExactWithoutMajority
        expr: "sum by (instance) (sadik_exact_partitions_without_majority) > 0"
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} exact partitions of {{ $labels.instance }} have no majority, and refuse requests"
          description: "Start the nodes that are down, or repair the network: sadik doctor names the partitions"
      - alert: SadikExactSalvaged
        expr: "increase(sadik_exact_salvaged_partitions_total[1h]) > 0 or (sadik_exact_salvaged_partitions_total > 0 unless sadik_exact_salvaged_partitions_total offset 1h)"
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has salvaged exact partitions, which may lack acknowledged writes"
          description: "Most of their replicas have lost data. The node's log names the bucket. Check its keys"
      - alert: SadikRefusesWrites
        expr: "sadik_storage_writable == 0"
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes because its disk has failed"
          description: "Look at the disk and the node's log, then start the node again"
      - alert: SadikMemoryFull
        expr: "max by (instance) (sadik_memory_full) == 1"
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes that add data, because its memory is full"
          description: "Delete keys, raise --memory-max, or add nodes"
      - alert: SadikMemoryNearlyFull
        expr: "sum by (instance) (sadik_memory_bytes) > 0.8 * min by (instance) (sadik_memory_max_bytes > 0)"
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has little memory left"
          description: "Delete keys, raise --memory-max, or add nodes"
      - alert: SadikMemberDown
        expr: "sadik_members - sadik_members_live > 0"
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not reach {{ $value }} of the members"
          description: "Start them again, or replace them: sadik members. If only some nodes say so, the network is cut"
      - alert: SadikProcessDown
        expr: "max by (instance) (sadik_processes - sadik_processes_live) > 0"
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value }} of its processes"
          description: "The node's log says why they end: sadik members --wide"
      - alert: SadikHintsExpire
        expr: "max by (owner) (sadik_hints_age_seconds) > 5400"
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.owner }} has been down for so long that its hints expire soon"
          description: "Start it again, or replace it"
      - alert: SadikHintsFull
        expr: "sadik_hints_bytes > 0.8 * sadik_hints_bytes_max"
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has little room left for hints"
          description: "Start the nodes that they wait for (sadik hints), or raise --hint-bytes-max"
      - alert: SadikHearsNobody
        expr: "sadik_gossip_age_seconds > 60"
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} hears nothing from other nodes"
          description: "Look at the network: the node must reach the --peer addresses of the others"
      - alert: SadikDataDoesNotMove
        expr: "sadik_move_partitions > 0 and changes(sadik_move_partitions[1h]) == 0"
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not get the data that the layout gives it"
          description: "sadik moves says which node it waits for"
      - alert: SadikClockAhead
        expr: "sadik_clock_ahead_milliseconds > 250"
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen a clock that is {{ $value }} ms ahead of its own"
          description: "Run NTP on all machines"
      - alert: SadikCertificateEnds
        expr: "sadik_certificate_end_timestamp_seconds - time() < 1209600"
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} or of its CA ends in {{ $value | humanizeDuration }}"
          description: "Replace the files. The node takes them without a restart"
      - alert: SadikLosesRecords
        expr: "increase(sadik_storage_corrupt_records_total[1h]) + increase(sadik_exchange_keys_unreadable_total[1h]) + increase(sadik_exchange_keys_given_up_total[1h]) > 0"
        for: 0m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has records that it cannot read"
          description: "Other replicas repair them. Check the disk, and replace it if there are more"
      - alert: SadikDiskFull
        expr: "sadik_disk_free_bytes < 0.1 * sadik_disk_size_bytes and sadik_disk_free_bytes < 10737418240 + sadik_storage_stored_bytes"
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full: {{ $value | humanize1024 }}B are left"
          description: "Give it a larger disk, or add nodes: sadik join moves data to them"
      - alert: SadikDiskFills
        expr: "predict_linear(sadik_disk_free_bytes[6h], 2 * 86400) < 0 and sadik_disk_free_bytes < 0.5 * sadik_disk_size_bytes"
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within two days, if it fills as in the last hours"
          description: "Look at what grows there. If it is Sadik's data, add nodes: sadik join"
      - alert: SadikOverloaded
        expr: "sadik_flights_bytes > 0.8 * sadik_flights_bytes_max"
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sends more to other replicas than they take"
          description: "Look for a slow node or disk: sadik doctor, sadik top"
      - alert: SadikLimitsReached
        expr: "sum by (of, limit) (rate(sadik_quota_refusals_total[5m])) > 0"
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A {{ $labels.of }} has been at its limit of {{ $labels.limit }} for half an hour"
          description: "Find it by sadik user list or sadik bucket show. Raise the limit, or let the clients wait"
      - alert: SadikSiblingsGrow
        expr: "delta(sadik_sibling_keys[1d]) > 1000"
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has more and more keys with siblings"
          description: "Some program writes without the context that its read returned"
