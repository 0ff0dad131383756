---
- name: Upgrade the package
  ansible.builtin.apt:
    deb: "{{ difato_server_deb }}"
  register: difato_package

- name: Write the settings
  ansible.builtin.import_tasks: settings.yml
