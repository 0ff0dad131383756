---
- name: Copy the plan and the client list
  ansible.builtin.copy:
    src: "{{ item }}"
    dest: "{{ difato_work }}/"
    mode: "0600"
    directory_mode: "0700"
  loop: "{{ [difato_plan] + query('fileglob', difato_dir ~ '/keys/clients.key') }}"
  no_log: true

- name: Look for the program that the plan names
  ansible.builtin.stat:
    path: "{{ difato_server_dir }}/programs/{{ difato_program }}"
    checksum_algorithm: sha256
  register: difato_host_program
  when: difato_program | length > 0

# The switch checks the digest, and puts the program into the server's folder.
- name: Copy the program
  ansible.builtin.copy:
    src: "{{ difato_dir }}/programs/{{ difato_program }}"
    dest: "{{ difato_work }}/program"
    mode: "0600"
  when: difato_lacks_program | bool

- name: Look whether an earlier run may have sealed the cluster
  ansible.builtin.stat:
    path: "{{ difato_dir }}/plan.sealed"
  delegate_to: localhost
  become: false
  run_once: true # noqa: run-once[task]
  register: difato_seal_note

# A server that stays waits for the seal in the background, and switches even if the play has ended.
- name: Begin the switch, and wait until the host is ready
  ansible.builtin.shell:
    cmd: |
      sh -c {{ lookup('ansible.builtin.file', 'begin-switch.sh') | quote }} sh \
          {{ difato_wait_seconds | int }} {{ difato_guest_flag }}
      sh -c {{ lookup('ansible.builtin.file', 'await-line.sh') | quote }} sh Ready
      cat said
    chdir: "{{ difato_work }}"
  timeout: "{{ difato_wait_seconds | int + 60 }}"
  register: difato_switch
  changed_when: true
  failed_when:
    - difato_switch.stdout is search('(?m)^exit [^03]')
    - difato_unfit not in difato_switch.stdout or difato_seal_note.stat.exists

# Otherwise every later run would continue this plan, and be refused again.
- name: Give up a plan whose program a host has refused
  when: difato_refusals | length > 0
  block:
    - name: Delete the plan
      ansible.builtin.file:
        path: "{{ difato_dir }}/{{ item }}"
        state: absent
      loop: [plan.hosts, plan.room, plan.toml]
      delegate_to: localhost
      become: false
      run_once: true # noqa: run-once[task]

    - name: Report the refusal
      ansible.builtin.fail:
        msg: "the cluster was not changed; a host has said: {{ difato_refusals | first }}"

- name: Write the settings of a new server
  ansible.builtin.import_tasks: settings.yml
  when: not difato_installed.stat.exists

- name: Keep the server running
  ansible.builtin.systemd:
    name: difato-server
    enabled: true
    state: started

- name: End the present generation
  when: not difato_any_has_switched
  block:
    - name: Check that all hosts are ready
      ansible.builtin.assert:
        that: difato_all_hosts_answer and 'exit 3' not in difato_switches | join
        fail_msg: >-
          not all hosts are ready; correct that, and run the play again; this host has said:
          {{ difato_switch.stdout }}
        quiet: true

    # The new generation may need a server that only the next tasks switch, so this waits briefly.
    - name: Seal the cluster
      ansible.builtin.command:
        argv: [difato, cluster, seal, --dir, "{{ difato_dir }}", --timeout=3s]
      delegate_to: localhost
      become: false
      run_once: true # noqa: run-once[task]
      register: difato_sealed
      # A new server may still be starting.
      until: "'nothing was sealed' not in difato_sealed.stderr"
      retries: 7
      delay: 1
      changed_when: true
      failed_when: difato_sealed.rc != 0 and 'Sealed' not in difato_sealed.stdout

- name: Wait until a server has switched
  ansible.builtin.include_tasks: await_switch.yml

# The new servers wait for this one, which can no longer get the sealed state from the others.
- name: Switch a server that has missed the seal
  when: difato_has_missed_seal
  block:
    - name: Check that another server has the state
      ansible.builtin.assert:
        that: difato_any_has_switched
        fail_msg: no server has seen the seal in time; run the play again
        quiet: true

    - name: Switch without the state
      ansible.builtin.command:
        cmd: difato server switch --empty plan.toml {{ difato_guest_flag }}
        chdir: "{{ difato_work }}"
      changed_when: true

- name: Wait for the end of the switch
  ansible.builtin.shell:
    cmd: |
      sh -c {{ lookup('ansible.builtin.file', 'await-line.sh') | quote }} sh exit
      cat said
      grep -qx 'exit 0' said
    chdir: "{{ difato_work }}"
  timeout: "{{ difato_wait_seconds | int + 60 }}"
  when: not difato_has_missed_seal
  changed_when: false
