---
difato_etcd_dir: /var/lib/difato-etcd
# The space that the front end serves. Of several flags, the last one counts.
difato_etcd_served: >-
  {{ (['etcd'] + difato_etcd_variables.DAEMON_ARGS | default('', true) | string
      | regex_findall('(?:^|[^-A-Za-z0-9])--space[^A-Za-z0-9_./-]+([A-Za-z0-9_./-]+)')) | last }}
