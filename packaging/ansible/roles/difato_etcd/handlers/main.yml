---
- name: Restart the front end
  ansible.builtin.systemd:
    name: difato-etcd
    state: restarted
