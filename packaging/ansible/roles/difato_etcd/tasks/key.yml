---
# The bundle holds the keys of the client and of encrypted spaces.
# So these tasks log nothing, and the last task reports a failure.
- name: Admit the client to its space, and export it
  ansible.builtin.shell:
    cmd: >-
      set -o pipefail;
      difato client export --dir {{ difato_dir | quote }} --id {{ difato_etcd_client | int }}
      --etcd {{ '--serve=' ~ (difato_etcd_served | quote) if difato_etcd_served != 'etcd' else '' }}
      {{ '--spaces=' ~ (difato_etcd_spaces | join(',') | quote) if difato_etcd_spaces is defined else '' }}
      | base64
    executable: /bin/bash
  delegate_to: localhost
  become: false
  register: difato_etcd_export
  no_log: true
  changed_when: false
  failed_when: false

- name: Install the client
  ansible.builtin.shell:
    cmd: >-
      set -o pipefail; base64 --decode
      | runuser --user difato-etcd -- difato client install --dir {{ difato_etcd_dir }} -
    stdin: "{{ difato_etcd_export.stdout }}"
    chdir: /
    executable: /bin/bash
  when: difato_etcd_export.rc == 0
  register: difato_etcd_install
  no_log: true
  changed_when: difato_etcd_install.rc == 0
  failed_when: false
  notify: Restart the front end

- name: Report a failure of export or install
  ansible.builtin.fail:
    msg: "{{ difato_etcd_install.stderr | default(difato_etcd_export.stderr) }}"
  when: >-
    difato_etcd_export.rc != 0
    or (difato_etcd_install.rc != 0 and 'installed already' not in difato_etcd_install.stderr)
