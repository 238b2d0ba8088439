# Rules for Prometheus: add this file to rule_files.
groups:
  - name: overweave
    rules:
      - alert: OverweaveHostUnreachable
        expr: weaver_hosts_missing > 0
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} misses {{ $value }} hosts"
          description: "`weaver status` names them. After `--ipalloc-reclaim-after`, a day by default, their addresses go to other hosts."
      - alert: OverweaveLinkDown
        expr: sum by (instance) (weave_connections{state=~"failed|retrying|pending"}) > 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} links that do not work"
          description: "`weaver check` on that host says why."
      - alert: OverweaveLoss
        expr: sum by (instance, host) (rate(weaver_link_lost_total[5m])) / (sum by (instance, host) (rate(weaver_link_frames_total{direction="received"}[5m])) + 1) > 0.01
        for: 10m
        annotations:
          summary: "more than 1 % of the datagrams from {{ $labels.host }} to {{ $labels.instance }} are lost"
      - alert: OverweaveFaults
        expr: weaver_problems{severity="error"} > 0 or weaver_host_faults > 0 or weaver_ipam_troubles > 0 or weaver_policy_faults > 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is not as configured"
          description: "`weaver status` names the problems and their remedies."
      - alert: OverweaveFramesDropped
        expr: sum by (instance, reason) (rate(weaver_frame_drops_total{reason=~"no_route|no_link|own_source"}[5m])) > 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} drops frames: {{ $labels.reason }}"
          description: "`weaver trace FROM TO` shows where a packet is lost."
