# One job is one cluster. quorate_alert leaves out planned work and drained nodes, and is 0 for what is silenced.
groups:
  - name: quorate
    rules:
      - alert: QuorateNoQuorum
        expr: max by (job) (quorate_has_quorum) == 0 unless max by (job) (quorate_alert{key="quorum"}) == 0
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "No node of {{ $labels.job }} has a quorum"}
      - alert: QuorateUnreachable
        expr: max by (job) (up{job=~"quorate.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "No node of {{ $labels.job }} answers"}
      - alert: QuorateSplitBrain
        expr: max by (job) (quorate_alert{key="quorum"}) == 1 and max by (job) (quorate_has_quorum) == 1
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "A part of {{ $labels.job }} is cut off from its quorum"}
      - alert: QuorateCritical
        expr: max by (job, key) (quorate_alert{key!="quorum", level="critical"}) == 1
        for: 30s
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.key }} needs somebody now; see quorate alerts"}
      - alert: QuorateWarning
        expr: max by (job, key) (quorate_alert{level="warning"}) == 1
        for: 2m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.key }} needs a look; see quorate alerts"}
      - alert: QuorateCrashLoop
        expr: max by (job, service) (increase(quorate_instance_restarts_total[10m])) > 3
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.service }} starts again and again"}
      - alert: QuorateNodeMustNotDie
        expr: max by (job, node) (quorate_node_may_die) == 0 unless on (job) min by (job) (quorate_node_schedulable) == 0
        for: 30m
        labels: {severity: warning}
        annotations: {summary: "Not all would outlive {{ $labels.node }}; see quorate what-if"}
      - alert: QuorateManyElections
        expr: max by (job) (delta(quorate_raft_term[15m])) > 10
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.job }} elects again and again"}
      - alert: QuorateDiskFull
        expr: quorate_host_disk_used_bytes / quorate_host_disk_size_bytes > 0.95
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "The data disk of {{ $labels.node }} is nearly full"}
      - alert: QuorateNotNotified
        expr: max by (job) (quorate_notification_failed) == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "A receiver of {{ $labels.job }} lacks a notification"}
