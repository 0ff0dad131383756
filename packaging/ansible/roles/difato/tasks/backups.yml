---
# The folder of an upgraded cluster has no such file until the operator asks for backups.
- name: Set up the daily backups
  when: (difato_dir ~ '/backups.toml') is file
  block:
    # Release 0.5 refuses that key, and would then make no backup at all.
    - name: Check that this release knows the key `every` of backups.toml
      ansible.builtin.command: difato cluster backups --every 1d --help
      changed_when: false
      when: lookup('file', difato_dir ~ '/backups.toml') is search('(?m)^[ \t]*every')

    - name: Copy the settings of the backups
      ansible.builtin.copy:
        src: "{{ difato_dir }}/backups.toml"
        dest: "{{ difato_server_dir }}/backups.toml"
        owner: difato-server
        group: difato-server
        mode: "0600"
      diff: false
      register: difato_backups

    # Packages up to release 0.4 have no such unit.
    - name: Start a backup if one is due # noqa: command-instead-of-module
      ansible.builtin.command:
        cmd: systemctl --no-block restart difato-backup.service
        removes: /usr/lib/systemd/system/difato-backup.service
      # A lower capacity may leave room for a backup that had none.
      when: >-
        difato_backups is changed or difato_finish is defined
        or difato_install | default({}) is changed
        or hostvars[ansible_play_batch | last].difato_fit | default({}) is changed
