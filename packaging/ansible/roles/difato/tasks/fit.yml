---
# A run for only some servers may leave a new cluster waiting for the others, which is no failure.
- name: Fit the capacity, unless the operator chose one
  vars:
    difato_has_all: "{{ groups['difato'] | default([]) is subset(ansible_play_batch) }}"
  ansible.builtin.command:
    argv: >-
      {{ ['difato', 'cluster', 'fit', '--dir', difato_dir]
         + ['--timeout', (difato_wait_seconds if difato_has_all | bool else 10) ~ 's'] }}
  delegate_to: localhost
  become: false
  register: difato_fit
  changed_when: "'changed the capacity' in difato_fit.stdout"
  failed_when: difato_fit.rc != 0 and difato_has_all | bool

- name: Show the capacity
  ansible.builtin.debug:
    msg: "{{ difato_fit.stdout_lines + difato_fit.stderr_lines }}"
