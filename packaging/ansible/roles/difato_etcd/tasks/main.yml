---
- name: Copy and check the package
  ansible.builtin.import_role:
    name: difato
    tasks_from: precheck

# On a server's machine, the role difato has upgraded the package before, in that server's turn.
- name: Install the package
  ansible.builtin.apt:
    deb: "{{ difato_server_deb }}"

- name: Find out whether the front end runs a replaced program
  ansible.builtin.shell:
    cmd: readlink "/proc/$(systemctl show --value --property MainPID difato-etcd)/exe"
  register: difato_etcd_program
  check_mode: false
  changed_when: "'(deleted)' in difato_etcd_program.stdout"
  failed_when: false
  notify: Restart the front end

- name: Install the keys of the client and its spaces
  ansible.builtin.import_tasks: key.yml
  when: not ansible_check_mode

- name: Write the settings
  ansible.builtin.template:
    src: etcd.conf.j2
    dest: /etc/difato/etcd.conf
    mode: "0600"
  notify: Restart the front end

- name: Apply the changes
  ansible.builtin.meta: flush_handlers

- name: Keep the front end running
  ansible.builtin.systemd:
    name: difato-etcd
    enabled: true
    state: started

# The module takes a unit for started while it fails over and over.
- name: Wait until the front end is ready # noqa: command-instead-of-module
  ansible.builtin.command: systemctl start difato-etcd
  changed_when: false
