# The conditions of etcd's mixin (contrib/mixin in etcd 3.7.1) on the series that a front end has.
# The selectors, aggregations and thresholds are the same. So that a test takes seconds, the windows
# are shorter, and no rule has `for`.
groups:
  - name: etcd
    rules:
      - alert: etcdMembersDown
        expr: >-
          0 < max without (endpoint) (
            sum without (instance) (up == bool 0)
            or count without (To) (
              0.01 < sum without (instance) (rate(etcd_network_peer_sent_failures_total[5s]))))

      - alert: etcdInsufficientMembers
        expr: sum without (instance) (up == bool 1) < (1 + count without (instance) (up)) / 2

      - alert: etcdNoLeader
        expr: etcd_server_has_leader == 0

      - alert: etcdHighNumberOfLeaderChanges
        expr: >-
          4 <= increase((
            max without (instance) (etcd_server_leader_changes_seen_total)
            or 0 * absent(etcd_server_leader_changes_seen_total))[15m:1s])

      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: >-
          1 < 100 * sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total{
            grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"
          }[5s])) / sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total[5s]))

      - alert: etcdGRPCRequestsSlow
        expr: >-
          0.15 < histogram_quantile(0.99, sum without (grpc_type) (rate(
            grpc_server_handling_seconds_bucket{grpc_type="unary", grpc_method!="Defragment"}[5s])))

      - alert: etcdDatabaseQuotaLowSpace
        expr: >-
          95 < 100 * last_over_time(etcd_mvcc_db_total_size_in_bytes[5s])
          / last_over_time(etcd_server_quota_backend_bytes[5s])

      - alert: etcdExcessiveDatabaseGrowth
        expr: >-
          etcd_server_quota_backend_bytes
          < predict_linear(etcd_mvcc_db_total_size_in_bytes[4h], 14400)

      - alert: etcdDatabaseHighFragmentationRatio
        expr: >-
          0.5 > last_over_time(etcd_mvcc_db_total_size_in_use_in_bytes[5s])
          / last_over_time(etcd_mvcc_db_total_size_in_bytes[5s])
          and etcd_mvcc_db_total_size_in_use_in_bytes > 100 * 1024 * 1024
