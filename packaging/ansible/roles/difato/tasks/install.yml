---
- name: Install the package
  ansible.builtin.apt:
    deb: "{{ difato_server_deb }}"

# The bundle holds keys. So these tasks log nothing, and the next task reports a failure.
- name: Export the server
  ansible.builtin.shell:
    cmd: >-
      set -o pipefail;
      difato server export --dir {{ difato_dir | quote }} --id {{ difato_id | int }} | base64
    executable: /bin/bash
  delegate_to: localhost
  become: false
  register: difato_export
  no_log: true
  changed_when: true
  failed_when: false

- name: Install and start the server
  ansible.builtin.shell:
    cmd: set -o pipefail; base64 --decode | difato server install -
    stdin: "{{ difato_export.stdout }}"
    executable: /bin/bash
  when: difato_export.rc == 0
  register: difato_install
  no_log: true
  changed_when: true
  failed_when: false

- name: Report a failure of export or install
  ansible.builtin.fail:
    msg: "{{ difato_install.stderr | default(difato_export.stderr) }}"
  when: difato_export.rc != 0 or difato_install.rc != 0

- name: Show the warnings, as of a machine that is too small
  ansible.builtin.debug:
    msg: "{{ difato_install.stderr_lines }}"
  when: difato_install.stderr | default('') | length > 0

# The command fails while the cluster has not started, but the folder keeps the size until then.
- name: Note what a small machine holds
  ansible.builtin.command:
    argv: [difato, cluster, fit, --dir, "{{ difato_dir }}", --at-most, "{{ item }}", --timeout, 1s]
  loop: "{{ difato_install.stderr | default('') | regex_findall('--at-most ([0-9]+MiB)') }}"
  delegate_to: localhost
  become: false
  throttle: 1
  changed_when: true
  failed_when: false
