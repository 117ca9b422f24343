groups:
  - name: "<<job>>"
    interval: 5s
    rules:
      - alert: TicketingNotServing
        # absent() also fires when every node is down and no series is left.
        expr: absent(ticketing_serving{job="<<job>>"} == 1)
        for: 15s
        labels: {severity: critical, job: "<<job>>"}
        annotations:
          summary: No node is serving locks. Run `ticketing status`.
          runbook_url: "<<runbooks>>#ticketingnotserving"
      - alert: TicketingClientsShutOut
        # An idle cluster has a silent leader too, but no running library on another node.
        expr: >-
          ticketing_clients_silent_seconds{job="<<job>>"} >= 15
          and on (instance) ticketing_serving{job="<<job>>"} == 1
          and on (job) ticketing_clients_present_seconds{job="<<job>>"} >= 15
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Clients reach other nodes, but not the leader {{ $labels.instance }}. Run `ticketing status`.
          runbook_url: "<<runbooks>>#ticketingclientsshutout"
      - alert: TicketingNodeDown
        expr: up{job="<<job>>"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Cannot scrape {{ $labels.instance }}. Check the node, the admin token and the CA file.
          runbook_url: "<<runbooks>>#ticketingnodedown"
      - alert: TicketingNoRedundancy
        # The last condition exempts a standalone node.
        expr: >-
          ticketing_redundancy{job="<<job>>"} < 1
          and on (instance) ticketing_serving{job="<<job>>"} == 1
          and on (instance) count by (instance) (ticketing_member_linked{job="<<job>>"}) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            One more failure stops all grants.
            {{- range printf "ticketing_redundancy_limited{job='%s',instance='%s'} == 1" $labels.job $labels.instance | query }}
            Cause: {{ .Labels.cause }}.
            {{- else }} A node is missing, and one more crash loses all locks.{{ end }} Run `ticketing status`.
          runbook_url: "<<runbooks>>#ticketingnoredundancy"
      - alert: TicketingRolloutStuck
        # The series exists only while the Helm chart's pre-stop hook waits.
        expr: ticketing_stop_notice_seconds{job="<<job>>"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A rollout stops {{ $labels.instance }} in {{ $value | humanizeDuration }}, which can pause the cluster. Run `ticketing status`.
          runbook_url: "<<runbooks>>#ticketingrolloutstuck"
      - alert: TicketingClockCheckFailing
        expr: ticketing_clock_gate_open{job="<<job>>"} == 0 and on (instance) ticketing_serving{job="<<job>>"} == 1
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: Grants are paused because the clock check fails. Run `ticketing clock`.
          runbook_url: "<<runbooks>>#ticketingclockcheckfailing"
      - alert: TicketingTimeSourceLost
        # Without iburst, a chronyd that has just started needs over three minutes to select a source.
        expr: ticketing_clock_source_lost{job="<<job>>"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Node {{ $labels.instance }} has no time source.
            {{- range printf "ticketing_clock_source_error_ratio{job='%s',instance='%s'} <= 1" $labels.job $labels.instance | query }}
            It has used {{ .Value | humanizePercentage }} of the allowed error, and a restart of chronyd would now keep it from leading.
            {{- else }} Its clock check fails.{{ end }} Run `ticketing clock`.
          runbook_url: "<<runbooks>>#ticketingtimesourcelost"
      - alert: TicketingCertificateExpiring
        # The second line waits for the last quarter of a short certificate's life.
        expr: >-
          ticketing_certificate_expiry_timestamp_seconds{job="<<job>>"} - time() < 14 * 86400
          unless ticketing_certificate_warning_timestamp_seconds{job="<<job>>"} > time()
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.instance }} or its CA expires soon. Run `ticketing cert show`.
          runbook_url: "<<runbooks>>#ticketingcertificateexpiring"
      - alert: TicketingCertificateInvalid
        expr: ticketing_certificate_fault{job="<<job>>"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The certificate of {{ $labels.instance }} is invalid. Run `ticketing doctor`.
          runbook_url: "<<runbooks>>#ticketingcertificateinvalid"
      - alert: TicketingDiskFailed
        expr: ticketing_disk_fault{job="<<job>>"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} cannot write its state directory. Run `ticketing status`.
          runbook_url: "<<runbooks>>#ticketingdiskfailed"
      - alert: TicketingReloadFailed
        expr: ticketing_reload_fault{job="<<job>>"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} rejected its changed files. Run `ticketing status`.
          runbook_url: "<<runbooks>>#ticketingreloadfailed"
      - alert: TicketingTokensOutdated
        # A pod can take two minutes to get its changed Secret.
        expr: ticketing_tokens_outdated{job="<<job>>"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} has missed a change of tokens. Run `ticketing status`.
          runbook_url: "<<runbooks>>#ticketingtokensoutdated"
      - alert: TicketingOnlyRevokedTokens
        expr: ticketing_only_revoked_tokens{job="<<job>>"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Node {{ $labels.instance }} has only revoked client tokens. Run `ticketing token tidy`.
          runbook_url: "<<runbooks>>#ticketingonlyrevokedtokens"
      - alert: TicketingLoopBusy
        expr: ticketing_loop_busy_ratio{job="<<job>>"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} is near its limit of one core. Reduce the load.
          runbook_url: "<<runbooks>>#ticketingloopbusy"
      - alert: TicketingLoopStalling
        # With default timing, stalls above 0.4 s cause elections.
        expr: ticketing_loop_longest_turn_seconds{job="<<job>>"} > 0.2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The event loop of {{ $labels.instance }} stalls. Check for CPU throttling and swap.
          runbook_url: "<<runbooks>>#ticketingloopstalling"
      - alert: TicketingLeaderSlow
        # A node answers itself in 0 s, so the median is the time in which it answers a majority. The counts require
        # three witnesses of three, or four of five. The last clause selects the leader, unless it is merely busy.
        expr: >-
          quantile by (job, place) (0.5, ticketing_member_response_seconds{job="<<job>>"}) > 0.01
          > on (job) group_left () 3 * min by (job) (
          quantile by (job, place) (0.5, ticketing_member_response_seconds{job="<<job>>"})
          and count by (job, place) (ticketing_member_response_seconds{job="<<job>>"})
          > on (job) group_left () 0.7 * count by (job) (count by (job, place) (ticketing_member_linked{job="<<job>>"})))
          and count by (job, place) (ticketing_member_response_seconds{job="<<job>>"})
          > on (job) group_left () 0.7 * count by (job) (count by (job, place) (ticketing_member_linked{job="<<job>>"}))
          and on (job, place) (ticketing_node_info{job="<<job>>"}
          and on (instance) ticketing_serving{job="<<job>>"} == 1
          and on (instance) max_over_time(ticketing_loop_busy_ratio{job="<<job>>"}[70s]) <= 0.7)
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: The leader {{ $labels.place }} answers the other nodes slowly, which delays every lock. Run `ticketing status`.
          runbook_url: "<<runbooks>>#ticketingleaderslow"
      - alert: TicketingNearLimit
        expr: ticketing_limit_used{job="<<job>>"} / ticketing_limit_max{job="<<job>>"} >= 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} uses {{ $value | humanizePercentage }} of limits.{{ $labels.limit }}. Run `ticketing status`.
          runbook_url: "<<runbooks>>#ticketingnearlimit"
      - alert: TicketingConnectionsNearLimit
        # This fires on a host whose descriptors run out before limits.sessions does.
        expr: ticketing_client_connections{job="<<job>>"} / ticketing_client_connections_max{job="<<job>>"} > 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.instance }} is running out of file descriptors. Raise its limit.
          runbook_url: "<<runbooks>>#ticketingconnectionsnearlimit"
      - alert: TicketingLeasesExpiring
        expr: sum by (job) (rate(ticketing_lock_events_total{job="<<job>>", event="expired"}[5m])) > 0
        for: 10m
        labels: {severity: info}
        annotations:
          summary: Leases keep expiring before release. Check for slow or crashing holders.
          runbook_url: "<<runbooks>>#ticketingleasesexpiring"
      - alert: TicketingRequestsRefused
        # A pause refuses calls on purpose.
        expr: >-
          sum by (job, event)
          (rate(ticketing_lock_events_total{job="<<job>>", event=~"busy_.*", event!="busy_paused"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            Requests keep being refused ({{ $labels.event }}).
            {{- if eq $labels.event "busy_pool" }} They need more permits than their pool has in service. Run `ticketing pool list`.
            {{- else }} Check the load and the limits in node.toml.{{ end }}
          runbook_url: "<<runbooks>>#ticketingrequestsrefused"
      - alert: TicketingAuthenticationFailing
        # One mistyped token stays in the window for only two minutes.
        expr: sum by (job) (rate(ticketing_client_events_total{job="<<job>>", event="wrong_token"}[2m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Clients keep presenting a wrong token. Run `ticketing status` for their addresses.
          runbook_url: "<<runbooks>>#ticketingauthenticationfailing"
      - alert: TicketingLongWait
        # The age drops whenever a waiter times out or the leader changes, so the rule takes its recent peak.
        # The metric leaves out the calls for paused keys.
        expr: max by (job) (max_over_time(ticketing_longest_limited_wait_seconds{job="<<job>>"}[2m])) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Requests keep waiting over 10 s, so a holder may be stuck. Run `ticketing locks list --sort queue`.
          runbook_url: "<<runbooks>>#ticketinglongwait"
      - alert: TicketingLongPause
        # Only the leader names the pauses, so the range bridges an election.
        expr: max by (job, kind, key) (max_over_time(ticketing_pause_age_seconds{job="<<job>>"}[2m])) >= 86400
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.kind }} {{ $labels.key }} has been paused for a day or more. Run `ticketing status` for the reason.
          runbook_url: "<<runbooks>>#ticketinglongpause"
