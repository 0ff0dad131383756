---
difato_server_dir: /var/lib/difato-server
difato_server_deb: /var/cache/difato.deb
# This file exists from the start of a server's turn until the server is active again.
difato_turn_marker: /run/difato-server.unfinished
# These read the registered result of `difato status --json`.
difato_reports: "{{ difato_status.stdout | default('[]', true) | from_json }}"
difato_all_active: >-
  {{ difato_status.rc == 0
     and difato_reports | rejectattr('up') | list == []
     and difato_reports | selectattr('catching_up') | list == []
     and 1 not in difato_reports | map(attribute='counters.host_recovers', default=0) | list
     and 0 not in difato_reports | map(attribute='counters.host_connected_to', default=0) | list }}
difato_may_restart: >-
  {{ difato_all_active | bool or not difato_reports[difato_id | int].up | default(true) }}
