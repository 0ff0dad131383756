---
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
