---
- name: Read the server's cluster.toml
  ansible.builtin.slurp:
    src: "{{ difato_server_dir }}/cluster.toml"
  register: difato_cluster

- name: Look for the server's key
  ansible.builtin.stat:
    path: "{{ difato_server_dir }}/keys/host-{{ difato_id }}.key"
    get_checksum: false
  register: difato_key

- name: Refuse another cluster or another server
  vars:
    difato_id_pattern: '(?m)^\s*cluster_id\s*=\s*.(\w+)'
  ansible.builtin.assert:
    that:
      - difato_key.stat.exists
      - >-
        difato_cluster.content | b64decode | regex_findall(difato_id_pattern)
        == lookup('file', difato_dir ~ '/cluster.toml') | regex_findall(difato_id_pattern)
    fail_msg: >-
      {{ difato_server_dir }} does not hold server {{ difato_id }} of the cluster in
      {{ difato_dir }}; correct difato_id or difato_dir
    quiet: true
