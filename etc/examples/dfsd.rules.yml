# Prometheus alert rules for "dfsctl show metrics"; see Monitoring in dfs-guide(7).
# "dfsctl health" explains each of these alerts, and gives the remedy.
groups:
  - name: dfsd
    rules:
      # The script in dfsctl(8) removes the metrics of a daemon that is down.
      # A machine that is given up keeps this alert for a day.
      - alert: DfsdDown
        expr: max_over_time(dfsd_quorum[1d]) unless dfsd_quorum
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "dfsd on {{ $labels.instance }} does not report"}
      - alert: DfsdNoQuorum
        expr: dfsd_quorum == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.instance }} has no quorum"}
      - alert: DfsdAlarm
        expr: dfsd_alarm == 1
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "dfsd on {{ $labels.instance }} has an alarm"}
      - alert: DfsdPeerDown
        expr: dfsd_peer_up == 0
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} cannot reach node {{ $labels.peer }}"}
      # A node that has not been current since its start, as in a resync, reports no age.
      - alert: DfsdOldCopy
        expr: >-
          (dfsd_age_seconds > 60 or (time() - dfsd_start_time_seconds unless dfsd_age_seconds))
          and ignoring (role) dfsd_role{role="learner"} == 1
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.instance }} has not been current for {{ $value | humanizeDuration }}"}
      - alert: DfsdLowSpace
        expr: dfsd_free_bytes / dfsd_size_bytes < 0.1 or dfsd_free_inodes / dfsd_size_inodes < 0.1
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "less than 10% of the space or inodes is free"}
      - alert: DfsdHookFailing
        expr: dfsd_hook_failing == 1
        for: 10m
        labels: {severity: warning}
        annotations: {summary: "hook {{ $labels.hook }} fails on {{ $labels.instance }}"}
      - alert: DfsdServiceDown
        expr: dfsd_service_running == 0 and dfsd_service_stopped == 0
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "service {{ $labels.service }} runs nowhere"}
      - alert: DfsdServiceWithoutStandby
        expr: dfsd_service_standbys == 0 and dfsd_service_running == 1
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "service {{ $labels.service }} has no standby"}
