---
# Each role checks its own machines. Here the front ends are checked before any server changes.
- name: Check all machines
  hosts: difato:difato_etcd
  become: true
  gather_facts: false
  vars:
    ansible_pipelining: true
  tasks:
    - name: Copy and check the package
      ansible.builtin.import_role:
        name: difato
        tasks_from: precheck

- name: Install, configure and upgrade the servers of a DifATo cluster
  hosts: difato
  become: true
  gather_facts: false
  vars:
    # This is faster, and puts no keys into temporary files.
    ansible_pipelining: true
  roles:
    - difato

- name: Install, configure and upgrade the front ends for the etcd API
  hosts: difato_etcd
  serial: 1
  become: true
  gather_facts: false
  vars:
    ansible_pipelining: true
  roles:
    - difato_etcd
