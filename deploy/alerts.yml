# Alerts for Prometheus. docs/metrics.md explains the metrics, and docs/cluster.md explains in detail what to do.
# Scrape all nodes, because each reports what it sees itself; `[admin] metrics = "open"` allows scraping without a token.
# Alerts about the cluster combine all nodes of a job; those about one node name it.
# Where a target has a label `service` of its own, as under the Prometheus operator, Prometheus renames shoal's to `exported_service`:
# `label_replace` takes it from there.
groups:
  - name: shoal-problems
    rules:
      # With several clusters in one Prometheus, write one rule for each, as in `absent(shoal_config_info{job="shoal-eu"})`.
      - alert: ShoalNoNode
        expr: absent(shoal_config_info)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No shoal node reports metrics: all are down, or none can be scraped."
          runbook: "Send a request to the gateway. If it responds, check the Prometheus targets and their token. If not, check the logs of the nodes."

      # The next two alerts cover the kinds that are excluded here.
      - alert: ShoalProblem
        expr: max by (job, kind) (shoal_problems{severity="problem",kind!~"service_down|service_empty|reload_refused"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A node of {{ $labels.job }} has a problem of the kind {{ $labels.kind }}."
          runbook: "`shoal status` on any node shows the location, the cause and the command to run next."

      - alert: ShoalServiceWithoutEndpoints
        expr: max by (job) (shoal_problems{kind=~"service_down|service_empty"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} services have no working endpoint."
          runbook: "`shoal status` names the services, and `shoal upstreams` shows why each endpoint is not used."

      - alert: ShoalReloadRefused
        expr: max by (job, instance) (shoal_problems{kind="reload_refused"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} rejected its configuration file, and still serves the previous configuration."
          runbook: "`shoal status` shows the first error, and `shoal check` on that machine shows all of them. Correct the file before the node restarts."

  # Objectives: 99.9 % of a service's requests do not fail, and 99 % of a route's are answered within 200 ms. Adjust the thresholds: they are
  # 14.4 and 6 times the allowed error rate, which uses up a 30-day error budget in two and five days. The short window resolves an
  # alert soon after the problem is over.
  - name: shoal-callers
    rules:
      - alert: ShoalRequestsFail
        expr: >-
          sum by (job, service) (label_replace(
          rate(shoal_service_responses_total{class="5xx",service!="_none",exported_service!="_none"}[1h]),
          "service", "$1", "exported_service", "(.+)"))
          / sum by (job, service) (label_replace(
          rate(shoal_service_responses_total{service!="_none",exported_service!="_none"}[1h]),
          "service", "$1", "exported_service", "(.+)"))
          > 14.4 * 0.001
          and
          sum by (job, service) (label_replace(
          rate(shoal_service_responses_total{class="5xx",service!="_none",exported_service!="_none"}[5m]),
          "service", "$1", "exported_service", "(.+)"))
          / sum by (job, service) (label_replace(
          rate(shoal_service_responses_total{service!="_none",exported_service!="_none"}[5m]),
          "service", "$1", "exported_service", "(.+)"))
          > 14.4 * 0.001
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.service }} have failed in the last hour."
          runbook: "`shoal requests --status 5xx` lists what failed, and `shoal requests ID` shows why; `shoal upstreams` shows the endpoints."

      - alert: ShoalRequestsFailOften
        expr: >-
          sum by (job, service) (label_replace(
          rate(shoal_service_responses_total{class="5xx",service!="_none",exported_service!="_none"}[6h]),
          "service", "$1", "exported_service", "(.+)"))
          / sum by (job, service) (label_replace(
          rate(shoal_service_responses_total{service!="_none",exported_service!="_none"}[6h]),
          "service", "$1", "exported_service", "(.+)"))
          > 6 * 0.001
          and
          sum by (job, service) (label_replace(
          rate(shoal_service_responses_total{class="5xx",service!="_none",exported_service!="_none"}[30m]),
          "service", "$1", "exported_service", "(.+)"))
          / sum by (job, service) (label_replace(
          rate(shoal_service_responses_total{service!="_none",exported_service!="_none"}[30m]),
          "service", "$1", "exported_service", "(.+)"))
          > 6 * 0.001
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.service }} have failed in the last six hours."
          runbook: "As for ShoalRequestsFail; less urgent, but more than the objective allows."

      - alert: ShoalServiceOverloaded
        expr: >-
          max by (job, service) (label_replace(shoal_service_overloaded, "service", "$1", "exported_service", "(.+)")) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Service {{ $labels.service }} receives more requests than it can handle in time."
          runbook: "`shoal upstreams` shows how many requests it handles and which are refused. Add endpoints; without `overload = true` on the service, all of its callers wait."

      - alert: ShoalRequestsSlow
        expr: >-
          1 - sum by (job, shoal_route) (rate(http_server_request_duration_seconds_bucket{le="0.2",shoal_route!="_none"}[1h]))
          / sum by (job, shoal_route) (rate(http_server_request_duration_seconds_count{shoal_route!="_none"}[1h]))
          > 14.4 * 0.01
          and
          1 - sum by (job, shoal_route) (rate(http_server_request_duration_seconds_bucket{le="0.2",shoal_route!="_none"}[5m]))
          / sum by (job, shoal_route) (rate(http_server_request_duration_seconds_count{shoal_route!="_none"}[5m]))
          > 14.4 * 0.01
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests on the route {{ $labels.shoal_route }} have taken more than 200 ms in the last hour."
          runbook: "`shoal traffic` shows the routes; `http_client_request_duration_seconds` is the latency of the endpoints, and `shoal_overhead_seconds` is the latency that the node adds. Exclude routes for large downloads and uploads, which take as long as their callers do."

      - alert: ShoalRequestsSlowOften
        expr: >-
          1 - sum by (job, shoal_route) (rate(http_server_request_duration_seconds_bucket{le="0.2",shoal_route!="_none"}[6h]))
          / sum by (job, shoal_route) (rate(http_server_request_duration_seconds_count{shoal_route!="_none"}[6h]))
          > 6 * 0.01
          and
          1 - sum by (job, shoal_route) (rate(http_server_request_duration_seconds_bucket{le="0.2",shoal_route!="_none"}[30m]))
          / sum by (job, shoal_route) (rate(http_server_request_duration_seconds_count{shoal_route!="_none"}[30m]))
          > 6 * 0.01
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests on the route {{ $labels.shoal_route }} have taken more than 200 ms in the last six hours."
          runbook: "As for ShoalRequestsSlow; less urgent, but more than the objective allows."

  - name: shoal-cluster
    rules:
      - alert: ShoalViewsDisagree
        expr: max by (job) (shoal_cluster_views_disagree) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "In {{ $value }} pairs of members of a region, one does not see the other as alive."
          runbook: "`shoal members --views` names the pairs. Look for a firewall or route that lets connections through in one direction only, and run `shoal actors inspect root/cluster/links` on both nodes."

      - alert: ShoalMembersGone
        expr: max by (job) (shoal_cluster_members{seen="gone"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} members do not respond and have not left the cluster."
          runbook: "`shoal members` names them. Start them again, or, if they will not come back, `shoal force-leave NAME`."

      - alert: ShoalRegionUnreachable
        expr: max by (job) (shoal_cluster_regions{reachable="no"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} regions cannot be reached by some members; each side of the partition keeps serving on its own."
          runbook: "Check the network between the regions and the port of `[cluster] bind`. If the region is permanently gone, run `shoal force-leave --region R`."

      - alert: ShoalLinksDown
        expr: shoal_cluster_links{state="down"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot connect to {{ $value }} nodes that it should be connected to."
          runbook: "`shoal actors inspect root/cluster/links` on that node names them with the reason. A dead node is listed until it returns or is removed, and so is an address in `join` at which no node runs."

      - alert: ShoalLimitsAlone
        expr: >-
          sum by (instance) (shoal_ratelimit_shared_keys{state="alone"})
          > 0.01 * sum by (instance) (shoal_ratelimit_shared_keys) + 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} counts {{ $value }} rate limit keys without knowing what other nodes admit."
          runbook: "`shoal members` shows which nodes it reaches, and `shoal limits status LIMIT KEY` which node owns a key. Until the owner responds, limits are a little less exact."

      - alert: ShoalLimitsCrowded
        expr: sum by (instance, policy) (rate(shoal_ratelimit_overflowed_total[5m])) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has no memory for new keys of the limit {{ $labels.policy }}: they share buckets, and may be refused early."
          runbook: "More than a million keys are in use, often because one caller invents them. `shoal limits top LIMIT` shows which keys are refused; `missing = \"refuse\"`, or a key that callers cannot choose, prevents it."

      - alert: ShoalNodeOverloaded
        expr: max by (job, instance, cause) (avg_over_time(shoal_node_overload_step[2m])) >= 0.5
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refuses requests to protect itself, because of its {{ $labels.cause }}."
          runbook: "`shoal events --kind node` says since when. Add nodes, or give this one more memory or cores; `shoal traffic` shows which routes have the load."

      - alert: ShoalStoreSilent
        expr: min by (job) (shoal_ratelimit_store_answers) == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The Redis server of [redis] does not respond to some nodes, so they count its rate limits locally."
          runbook: "The log of the node has the reason. Limits are only as exact as each node's own count until then."

      - alert: ShoalClocksDiffer
        expr: shoal_cluster_clock_offset_max_seconds > 0.25
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The clock of {{ $labels.instance }} and that of a peer are {{ $value }} s apart."
          runbook: "`shoal members` shows how far each clock is off. Fix NTP on the nodes whose clock is wrong, before certificates are treated as expired."

      - alert: ShoalCertificateNotRenewed
        expr: >-
          (shoal_cluster_cert_not_after_timestamp_seconds - time() < 3 * 86400)
          unless increase(shoal_cluster_certificate_renewals_total[1d]) > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The certificate of {{ $labels.instance }} for other nodes expires in {{ $value | humanizeDuration }} and is not being renewed."
          runbook: "The log of the node has the reason. Usually no member that can sign for its region is reachable. Start one, or let one join with `shoal cluster token --signer`. With `[cluster] tls`, check the tool that renews those files."

      - alert: ShoalCertificateExpired
        expr: shoal_cluster_cert_not_after_timestamp_seconds <= time()
        labels:
          severity: critical
        annotations:
          summary: "The certificate of {{ $labels.instance }} for other nodes has expired: it cannot open new connections to them."
          runbook: "Restart the node with a token from `shoal cluster token`. It serves requests meanwhile."

      # All nodes have the same count. The first failed orders are retried within minutes.
      - alert: ShoalCertificateOrderFails
        expr: max by (job, name) (shoal_acme_failures) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "No certificate could be obtained for {{ $labels.name }} in {{ $value }} attempts."
          runbook: "`shoal certificates` shows the CA's reason and the time of the next attempt. Usually the name does not resolve to the cluster, or port 80 is closed. After you fix that, `shoal certificates --renew NAME` retries immediately."

      # Also fires while there is no certificate. Lower the one-day threshold for certificates that are valid for less than ten days.
      - alert: ShoalOrderedCertificateEnds
        expr: min by (job, name) (shoal_acme_cert_not_after_timestamp_seconds) - time() < 86400
        for: 30m
        labels:
          severity: critical
        annotations:
          summary: "A node has no certificate for {{ $labels.name }}, or one that expires within a day."
          runbook: "`shoal certificates` shows why none is issued. If the CA asks to wait, configure another CA in `[acme] directory`."

      - alert: ShoalCertificateFileEnds
        expr: min by (job, name) (shoal_tls_cert_not_after_timestamp_seconds) - time() < 14 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The certificate {{ $labels.name }} expires within 14 days."
          runbook: "Replace its files, which are read again within two seconds. `shoal certificates` shows where it is used."

      # Members differ on purpose during the trial of a change, so a cluster with documents gets an hour more. Raise it for longer trials.
      - alert: ShoalConfigurationsDiffer
        expr: >-
          max by (job) (shoal_cluster_configurations) > 1
          unless (count by (job) (shoal_config_documents) and min by (job) (min_over_time(shoal_cluster_configurations[1h])) <= 1)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Members serve {{ $value }} different configurations."
          runbook: "`shoal members` names those that differ. On those nodes, look for a rejected reload (`shoal events --kind config`), or for a file that was not updated. In a cluster with documents, look for a node that cannot serve the current documents, or that still serves its own files."

      - alert: ShoalConfigurationHeld
        expr: max by (job, instance) (shoal_config_held) > 0 unless on (job, instance) shoal_config_document_held
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot serve the current documents, and keeps its last configuration, if it has one."
          runbook: "`shoal members` says why. Give the node the secret, listener or `[[config.allow]]` entry that it lacks, and it applies the documents within seconds. If a change made it crash, `shoal history` shows the change and `shoal rollback DOCUMENT` reverts it."

      - alert: ShoalDocumentHeld
        expr: max by (job, instance, document, state) (shoal_config_document_held) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot serve the current version of the document {{ $labels.document }}, which is {{ $labels.state }} there."
          runbook: "`shoal members` says why. If the document is `kept`, its previous version is served until the node restarts. If it is `closed`, its routes respond with 503. Give the node the secret, listener or `[[config.allow]]` entry that it lacks, or change the document."

      - alert: ShoalConfigurationConflict
        expr: max by (job) (shoal_config_conflicts) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} changes to documents were acknowledged but are not in effect."
          runbook: "They conflicted with other changes, usually during a network partition. `shoal config conflicts` lists each with the reason, the command that restores it, and the command that keeps the current version."

      - alert: ShoalMemoryTrouble
        expr: shoal_cluster_memory_trouble == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot store its state on disk, and would lose it in a restart."
          runbook: "The log of the node has the reason. Free disk space, or make `[node] state_dir` writable. Move a damaged file away, and start the node with a token. Do not restart it before that."

      - alert: ShoalLinksUntrusted
        expr: sum by (job, instance, by) (increase(shoal_cluster_links_refused_total{reason="untrusted"}[5m])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has refused connections because of certificates that it does not trust (refused {{ $labels.by }})."
          runbook: "The log of the node names them: a node of another cluster in `join`, an expired certificate, or an attack. Untrusted hosts should not be able to reach the port of `[cluster] bind`."

      - alert: ShoalRecordsNotWritten
        expr: max by (job, instance) (shoal_records_trouble) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot store clients and API keys."
          runbook: "They cannot be changed on this node, but can be on other nodes. Requests are served as before. The log has the reason, usually a full disk. Do not restart the node until that is fixed. If `records.redb` could not be read, callers with keys are refused until other nodes have sent them: move the file away and start the node again."

      - alert: ShoalUsageAtRisk
        expr: max by (job, instance) (shoal_usage_trouble + shoal_usage_files_without_copies) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot store its usage statistics, or cannot replicate them to other nodes."
          runbook: "Requests are served as before. `shoal actors inspect usage` shows a disk error as `trouble`: free disk space, and do not restart the node until then. If there is no disk error, another member is not accepting this node's files: check `shoal members`, and keep this node's `state_dir`."

      - alert: ShoalRecordsNearlyFull
        expr: max by (job) (shoal_records_fill_ratio) > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanizePercentage }} of the space for clients, API keys and the audit log is used at {{ $labels.job }}."
          runbook: "When it is full, no key can be created or rotated. `shoal config dump` shows what uses the space. Expired keys are removed after 7 days, and revoked or rotated ones after 400, so let short-lived keys expire."

      - alert: ShoalKeyVaultFailing
        expr: max by (job, secret) (shoal_key_vault_failing) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A node of {{ $labels.job }} cannot read or use {{ $labels.secret }}."
          runbook: "The node keeps using the last value, but it would miss a rotation, and a new node cannot start. The log has Key Vault's response; the usual causes are a missing role, a firewall, or a disabled secret. Otherwise the log says why a reload with the new value was refused."

      - alert: ShoalKubernetesWatchFailing
        expr: shoal_kubernetes_watch_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot watch Kubernetes objects."
          runbook: "The node keeps serving the objects that it knows, misses changes to routes, pods and certificates, and writes no status. `shoal events` shows the API server's response. Usually the API server is down, or a permission is missing."

      - alert: ShoalAuditFull
        expr: max by (job, instance) (shoal_audit_full) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The audit log has no space for the commands of operators at {{ $labels.instance }}."
          runbook: "Commands are recorded only in the access log until older entries are 90 days old. `shoal admin audit` shows which operator sends so many commands."

      - alert: ShoalApiKeysUnprovable
        expr: max by (job) (shoal_api_keys_unprovable) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} API keys of {{ $labels.job }} are refused, because their pepper is not in the keyring."
          runbook: "Restore the pepper with `shoal keyring add pepper --key FILE`, or create new keys; `shoal keys list` shows them as `unknown`."

      - alert: ShoalLinksRefused
        expr: sum by (job, instance, reason) (increase(shoal_cluster_links_refused_total{reason!~"untrusted|duplicate|itself"}[5m])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} and a peer refuse to connect to each other: {{ $labels.reason }}."
          runbook: "Both logs have the reason: `secrets` means an outdated keyring, `name` means two nodes with the same name, and `protocol` means an upgrade by more than one release."

      - alert: ShoalDutiesRestart
        expr: sum by (job, instance) (increase(shoal_actor_restarts_total{class="duty"}[10m])) > 3
        labels:
          severity: warning
        annotations:
          summary: "Cluster tasks of {{ $labels.instance }}, such as gossip, were restarted {{ $value | humanize }} times in ten minutes."
          runbook: "`shoal actors tree` shows which ones, below root/cluster, and `shoal actors why root/cluster/NAME` shows why they ended: `certificate` if a token is refused, `membership` if two nodes have the same name. Anything else is worth a bug report with the log."

  # A count of `shoal_queue_messages_total` appears with its first message, which `increase` does not see: `unless … offset` does.
  - name: shoal-queues
    rules:
      # The threshold is 1 %, so a busy queue may lose its broker briefly, while a quiet queue alerts on a single refused request.
      - alert: ShoalQueueRefuses
        expr: >-
          sum by (job, queue) (
          (shoal_queue_messages_total{result="refused"} unless shoal_queue_messages_total{result="refused"} offset 5m)
          or increase(shoal_queue_messages_total{result="refused"}[5m]))
          > 0.01 * sum by (job, queue) (increase(shoal_queue_messages_total{result=~"stored|refused"}[5m]))
        labels:
          severity: critical
        annotations:
          summary: "Queue {{ $labels.queue }} has refused {{ $value | humanize }} requests in five minutes."
          runbook: "`shoal queues` shows whether it is full, or its disk or broker fails. Callers received 503. Resend the requests of callers that do not retry, such as GitHub's webhooks."

      - alert: ShoalQueueUnavailable
        expr: min by (job, instance, queue) (shoal_queue_available) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot open the files of queue {{ $labels.queue }}, or is not connected to its broker."
          runbook: "`shoal queues` has the last error, with the file or the broker's response. Until that is fixed, the node neither stores nor delivers messages of this queue; its other routes work."

      # Change the 15 minutes to the delay that is acceptable for your messages.
      - alert: ShoalQueueLate
        expr: max by (job, queue) (shoal_queue_oldest_age_seconds) > 15 * 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A message of queue {{ $labels.queue }} has waited for {{ $value | humanizeDuration }}."
          runbook: "See its state and last error in `shoal queues`. `held`: fix the service. `paused`: `shoal queues resume QUEUE`. `unconfigured`: put it back into the configuration, or `shoal queues move` it. `delivering`: a message keeps failing, or `deliver.at_once` and `deliver.rate` allow less than arrives."

      - alert: ShoalQueueDeadLetters
        expr: >-
          sum by (job, queue) (
          (shoal_queue_messages_total{result="dead"} unless shoal_queue_messages_total{result="dead"} offset 15m)
          or increase(shoal_queue_messages_total{result="dead"}[15m]))
          > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $value | humanize }} messages of queue {{ $labels.queue }} have become dead letters in 15 minutes."
          runbook: "`shoal queues dead QUEUE`, or the broker's own tools, list them with the reason. Fix the cause, then run `shoal queues replay QUEUE --all`. Dead letters remain after this alert resolves."

      - alert: ShoalQueueNearlyFull
        expr: max by (job, instance, queue) (shoal_queue_used_bytes / (shoal_queue_size_bytes > 0)) > 0.8
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Queue {{ $labels.queue }} uses {{ $value | humanizePercentage }} of its size on {{ $labels.instance }}."
          runbook: "When it is full, callers get 503. `shoal queues` shows whether waiting messages or dead letters fill it: restore delivery, replay or discard dead letters, or raise `size` if the disk has the space."

      - alert: ShoalQueuePaused
        expr: sum by (job, queue) (shoal_queue_waiting_messages and shoal_queue_paused == 1) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Queue {{ $labels.queue }} is paused, and messages wait in it."
          runbook: "`shoal queues resume QUEUE` delivers them. They become dead letters after `deliver.expires`, also during a pause."

      - alert: ShoalQueueStranded
        expr: max by (job, queue) (shoal_queue_stranded_messages) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "No node is delivering {{ $value | humanize }} messages of queue {{ $labels.queue }}."
          runbook: "See `shoal queues`. `unconfigured`: `shoal queues move QUEUE --to OTHER`. `stranded`: start a node with the `state_dir` of the node that is down, or abandon the messages with `shoal queues forget QUEUE --node NAME`."

      - alert: ShoalQueueDamaged
        expr: >-
          sum by (job, instance, queue) (
          (shoal_queue_messages_total{result="damaged"} unless shoal_queue_messages_total{result="damaged"} offset 1h)
          or increase(shoal_queue_messages_total{result="damaged"}[1h]))
          > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has lost messages of queue {{ $labels.queue }}: a file was damaged, emptied or deleted."
          runbook: "The callers of these messages received 202, and have to send them again. The log of the node describes the damage. Check the disk; before you replace it, let the node deliver the rest."
