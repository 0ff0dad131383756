---
- name: Look for a server
  ansible.builtin.stat:
    path: "{{ difato_server_dir }}/cluster.toml"
    get_checksum: false
  register: difato_installed

- name: Check that it is the server that the inventory names
  ansible.builtin.import_tasks: check.yml
  when: difato_installed.stat.exists

- name: Copy and check the package
  ansible.builtin.import_tasks: precheck.yml

- name: Copy the image
  ansible.builtin.import_tasks: copy_image.yml

- name: Prepare a new server for virtual machines
  ansible.builtin.import_tasks: machine.yml
  when: not difato_installed.stat.exists

- name: Install a new server
  ansible.builtin.import_tasks: install.yml
  when: not difato_installed.stat.exists

- name: Find out what would change
  check_mode: true
  block:
    - name: Compare the package and the settings
      ansible.builtin.import_tasks: change.yml
      vars:
        difato_only_compares: true

- name: Look for QEMU
  ansible.builtin.stat:
    path: /usr/bin/qemu-system-x86_64
    get_checksum: false
  register: difato_qemu

- name: Look for a turn that an earlier run did not finish
  ansible.builtin.stat:
    path: "{{ difato_turn_marker }}"
  register: difato_unfinished

- name: Decide whether the server needs a turn
  ansible.builtin.set_fact:
    difato_outdated: >-
      {{ difato_package is changed or difato_image is changed or difato_lines is changed
         or (difato_wall_is_vm | bool and not difato_qemu.stat.exists) }}

# A server that an earlier run left down comes first, because the others would wait for it.
- name: Change and restart one server at a time
  ansible.builtin.include_tasks: turn.yml
  vars:
    difato_servers: "{{ ansible_play_hosts | map('extract', hostvars) }}"
  loop: >-
    {{ (difato_servers | selectattr('difato_unfinished.stat.exists')
        | map(attribute='inventory_hostname') | list
      + difato_servers | selectattr('difato_outdated')
        | map(attribute='inventory_hostname') | list) | unique }}
  loop_control:
    loop_var: difato_turn

- name: Keep the server running
  ansible.builtin.systemd:
    name: difato-server
    enabled: true
    state: started

- name: Fit the capacity to the machines
  ansible.builtin.import_tasks: fit.yml
  when: inventory_hostname == ansible_play_batch | last and not ansible_check_mode

- name: Make daily backups
  ansible.builtin.import_tasks: backups.yml
