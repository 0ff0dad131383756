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
