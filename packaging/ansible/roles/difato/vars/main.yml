---
difato_server_dir: /var/lib/difato-server
difato_unit_dirs: ["{{ difato_server_dir }}", /var/lib/difato-etcd, /var/lib/difato-exporter]
difato_server_deb: /var/cache/difato.deb
difato_server_image_deb: /var/cache/difato-guest-image.deb
difato_wall_is_vm: >-
  {{ difato_settings.wall | default('') | lower == 'vm'
     or lookup('file', difato_dir ~ '/server.toml', errors='ignore') | default('', true)
        is search('(?mi)^ *wall *= *.vm') }}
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

# The rest is for change.yml.
difato_ids: "{{ groups.difato | map('extract', hostvars, 'difato_id') | map('int') | list }}"
difato_hosts: "{{ difato_ids | zip(groups.difato) | sort | map('last') | list }}"
difato_all_hosts_answer: "{{ ansible_play_hosts | length == groups.difato | length }}"
difato_plan: "{{ difato_dir }}/plan.toml"
# The last line of a plan that the play has made. A second file has it too, and goes with that plan.
difato_note_copy: "{{ difato_dir }}/plan.hosts"
difato_note: "# For {{ difato_hosts | join(' ') }}"
# The digest of the program that the plan names, or nothing.
difato_program: >-
  {{ lookup('file', difato_plan, errors='ignore') | default('', true)
     | regex_findall('(?m)^program = "([0-9a-f]{64})"') | join }}
difato_lacks_program: >-
  {{ difato_program | length > 0
     and difato_host_program.stat.checksum | default('') != difato_program }}
difato_guest_flag: "{{ '--guest program' if difato_lacks_program | bool else '' }}"
# A host's copy of the plan, and in `said` the output and the exit code of its switch.
difato_work: /run/difato-change
difato_switches: >-
  {{ ansible_play_hosts | map('extract', hostvars, ['difato_switch', 'stdout']) | list }}
# The switch says this if its host refuses the program.
difato_unfit: this server was not changed, because the program
difato_refusals: "{{ difato_switches | select('search', difato_unfit) | list }}"
difato_any_has_switched: "{{ 'Switched ' in difato_switches | join }}"
difato_has_missed_seal: "{{ difato_switch.stdout is not search('(?m)^(Switched|Installed)') }}"
