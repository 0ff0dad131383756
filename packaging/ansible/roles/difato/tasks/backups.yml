---
# The folder of an upgraded cluster has no such file until the operator asks for backups.
- name: Set up the daily backups
  when: (difato_dir ~ '/backups.toml') is file
  block:
    - name: Copy the settings of the backups
      ansible.builtin.copy:
        src: "{{ difato_dir }}/backups.toml"
        dest: "{{ difato_server_dir }}/backups.toml"
        owner: difato-server
        group: difato-server
        mode: "0600"
      diff: false
      register: difato_backups

    - name: Start a backup if one is due # noqa: command-instead-of-module
      ansible.builtin.command: systemctl --no-block restart difato-backup.service
      changed_when: true
      # A lower capacity may leave room for a backup that had none.
      when: >-
        difato_backups is changed or difato_finish is defined
        or difato_install | default({}) is changed
        or hostvars[ansible_play_batch | last].difato_fit | default({}) is changed
