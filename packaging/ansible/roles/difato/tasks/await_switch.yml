---
# A task cannot see its result on other hosts. So this waits in rounds that double, until one round
# has begun with a server that has switched. The others have then had at least as long again.
- name: Begin a round
  ansible.builtin.set_fact:
    difato_round_seconds: "{{ difato_round_seconds | default(0.5) | float * 2 }}"
    difato_is_last_round: "{{ difato_any_has_switched }}"

- name: Wait for the switch
  ansible.builtin.shell:
    cmd: |
      timeout {{ difato_round_seconds }} \
          sh -c {{ lookup('ansible.builtin.file', 'await-line.sh') | quote }} sh Switched
      cat said
    chdir: "{{ difato_work }}"
  register: difato_switch
  changed_when: false
  failed_when: difato_switch.stdout is search('(?m)^exit [^03]')

- name: Wait longer
  ansible.builtin.include_tasks: await_switch.yml
  when:
    - not difato_is_last_round | bool
    - difato_switches | reject('search', '(?m)^(Switched|exit)') | list != []
    - difato_round_seconds | float < difato_wait_seconds | int
