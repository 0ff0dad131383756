---
- name: Write the settings
  ansible.builtin.lineinfile:
    path: "{{ difato_server_dir }}/server.toml"
    regexp: '^\s*{{ item.key | regex_escape }}\s*='
    line: "{{ item.key }} = {{ item.value | to_json }}"
    create: true
    owner: difato-server
    group: difato-server
    mode: "0644"
  loop: "{{ difato_settings | dict2items }}"
  register: difato_lines
