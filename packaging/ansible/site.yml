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
