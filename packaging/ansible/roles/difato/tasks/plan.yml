---
- name: Check the machines, and copy the package to the new ones
  ansible.builtin.import_tasks: precheck.yml
  vars:
    difato_gets_package: "{{ not difato_installed.stat.exists }}"

- name: Install the package on a new machine
  ansible.builtin.apt:
    deb: "{{ difato_server_deb }}"
  when: not difato_installed.stat.exists

- name: Make the host's next key
  vars:
    difato_machine: "{{ difato_address | default(inventory_hostname) | quote }}"
  ansible.builtin.command: >-
    difato server prepare
    {% if not difato_installed.stat.exists %}
    --trusted {{ difato_machine }}:7000 --payload {{ difato_machine }}:7001
    {% endif %}
  register: difato_offer
  changed_when: true

- name: Check that all hosts are prepared
  ansible.builtin.assert:
    that: difato_all_hosts_answer
    fail_msg: nothing was changed; correct the failure above, and run the play again
    quiet: true

- name: Sign the plan
  ansible.builtin.shell:
    cmd: |
      sh -c {{ lookup('ansible.builtin.file', 'sign-plan.sh') | quote }} sh {{ difato_dir | quote }} \
          {{ difato_plan | quote }} {{ difato_note | quote }} {{ difato_note_copy | quote }} \
          {{ difato_guest | default('') | quote }}
    stdin: "{{ difato_hosts | map('extract', hostvars, ['difato_offer', 'stdout']) | join('\f') }}"
  delegate_to: localhost
  become: false
  run_once: true # noqa: run-once[task]
  register: difato_planned
  changed_when: true

- name: Show the plan
  ansible.builtin.debug:
    msg: "{{ difato_planned.stdout.split('\nCopy')[0].splitlines() + difato_planned.stderr_lines }}"
  run_once: true # noqa: run-once[task]
