---
# The single steps of `difato cluster change`. While plan.toml names the hosts of the inventory, and
# no other program than difato_guest, a run repeats every step with that plan, and each step skips
# what is done.
- name: Check the inventory
  ansible.builtin.assert:
    that:
      - difato_ids | sort == range(groups.difato | length) | list
      - groups.difato | intersect(groups.difato_leaving | default([])) | length == 0
      - difato_all_hosts_answer and not ansible_check_mode
    fail_msg: >-
      number the hosts of the group difato from 0 with difato_id, put none of them into
      difato_leaving, and give neither --limit nor --check
    quiet: true

- name: Look for an unfinished change
  ansible.builtin.shell: >-
    test -e {{ difato_plan | quote }} &&
    grep --quiet --line-regexp --fixed-strings {{ difato_note | quote }}
    {{ difato_plan | quote }} {{ difato_note_copy | quote }}
  delegate_to: localhost
  become: false
  run_once: true # noqa: run-once[task]
  register: difato_noted
  changed_when: false
  failed_when: false

- name: Compute the digest of the next program
  ansible.builtin.stat:
    path: "{{ difato_guest }}"
    follow: true
    checksum_algorithm: sha256
  delegate_to: localhost
  become: false
  run_once: true # noqa: run-once[task]
  register: difato_guest_file
  when: difato_guest | default('') | length > 0

- name: Look for a server
  ansible.builtin.stat:
    path: "{{ difato_server_dir }}/cluster.toml"
    get_checksum: false
  register: difato_installed

# `difato cluster plan` names the cause if difato_guest is no file, and so has no digest.
- name: Decide whether the unfinished plan is the wanted one
  ansible.builtin.set_fact:
    difato_continues: >-
      {{ difato_noted.rc == 0
         and (difato_guest_file is skipped
              or difato_guest_file.stat.checksum | default('none') == difato_program) }}

- name: Make a plan
  ansible.builtin.import_tasks: plan.yml
  when: not difato_continues | bool

- name: Prepare for virtual machines
  vars:
    difato_wall_is_vm: >-
      {{ not difato_installed.stat.exists
         and lookup('file', difato_plan) is search('(?m)^server_settings =') }}
  block:
    - name: Copy the image
      ansible.builtin.import_tasks: copy_image.yml

    - name: Install QEMU and the image
      ansible.builtin.import_tasks: machine.yml

# A host that fails here does not stop the others, because the cluster may be sealed already.
- name: Switch the servers
  ansible.builtin.import_tasks: switch.yml

- name: Finish
  any_errors_fatal: true
  block:
    # The folder follows as soon as it can, so that `difato status` shows what is left to mend.
    - name: Move the operator's folder to the new generation
      ansible.builtin.command:
        argv:
          [difato, cluster, seal, --dir, "{{ difato_dir }}", "--timeout={{ difato_wait_seconds }}"]
      delegate_to: localhost
      become: false
      run_once: true # noqa: run-once[task]
      changed_when: true

    - name: Check that all hosts have switched
      ansible.builtin.assert:
        that: difato_all_hosts_answer
        fail_msg: the change is unfinished; correct the failure above, and run the play again
        quiet: true

    - name: Apply the changes of clients since the plan
      ansible.builtin.command:
        cmd: difato client apply --dir {{ difato_server_dir }} {{ difato_work }}/clients.key
        removes: "{{ difato_work }}/clients.key"

    - name: Wait until all servers are active
      ansible.builtin.command:
        argv: [difato, status, --dir, "{{ difato_dir }}", --json]
      delegate_to: localhost
      become: false
      run_once: true # noqa: run-once[task]
      register: difato_status
      until: difato_all_active | bool
      retries: "{{ difato_wait_seconds | int // 2 }}"
      delay: 2
      changed_when: false

    - name: Erase the old keys, and the copy of the plan
      ansible.builtin.shell: difato server finish && rm -r {{ difato_work }}
      register: difato_finish
      changed_when: true

    - name: Make daily backups
      ansible.builtin.import_tasks: backups.yml

    - name: Say what is left to do
      ansible.builtin.debug:
        msg: Give the exporter and the dashboard the new cluster.toml and keys/operator.key.
      run_once: true # noqa: run-once[task]
