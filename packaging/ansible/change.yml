---
# Gives the servers of the group difato new keys, and makes them the whole cluster. The data stays.
# With `-e difato_guest=FILE`, they also get that program: see docs/tasks/clients.md.
# Each run is another change, unless the last one is unfinished. See docs/tasks/new-keys.md.
- name: Change the keys and the servers of a DifATo cluster
  hosts: difato
  become: true
  gather_facts: false
  vars:
    ansible_pipelining: true
  tasks:
    - name: Go to the next generation
      ansible.builtin.import_role:
        name: difato
        tasks_from: generation

# Leave a stolen or dead machine out of this group.
- name: Erase the servers that have left
  hosts: difato_leaving
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    ansible_pipelining: true
  tasks:
    - name: Check that the change is done
      ansible.builtin.assert:
        that: hostvars[groups.difato[0]].difato_finish is defined
        fail_msg: run this play without --limit
        quiet: true

    - name: Stop the server
      ansible.builtin.systemd:
        name: difato-server
        enabled: false
        state: stopped

    - name: Erase its keys and its data
      ansible.builtin.command: difato server finish --leave
      changed_when: true

- name: End the change
  hosts: difato[0]
  gather_facts: false
  tasks:
    - name: Delete the plan
      ansible.builtin.file:
        path: "{{ difato_dir }}/{{ item }}"
        state: absent
      loop: [plan.sealed, plan.hosts, plan.room, plan.toml]
      delegate_to: localhost
      become: false
