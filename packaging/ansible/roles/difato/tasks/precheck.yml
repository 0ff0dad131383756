---
# Copies the package, and makes the checks of `difato server upgrade` with that command's scripts.
# One refusal stops all hosts. A host that cannot be reached only drops out of the run.
- name: Check the machine and the cluster before the package changes
  when: difato_is_checked is not defined
  block:
    - name: Check that the machine has release 0.7.0, a later one, or none
      ansible.builtin.shell:
        cmd: |
          sh -c {{ lookup('ansible.builtin.file', 'check-release.sh') | quote }} sh 0 1
      check_mode: false
      changed_when: false

    - name: Check what the package would meet
      when: difato_gets_package | default(true) | bool
      block:
        - name: Copy the package
          ansible.builtin.copy:
            src: "{{ difato_deb }}"
            dest: "{{ difato_server_deb }}"
            mode: "0644"

        - name: Compare the package with the installed one
          ansible.builtin.apt:
            deb: "{{ difato_server_deb }}"
          check_mode: true
          when: not ansible_check_mode
          register: difato_comparison

        - name: Look for the folders of the units
          ansible.builtin.stat:
            path: "{{ item }}/cluster.toml"
            get_checksum: false
          loop: "{{ difato_unit_dirs }}"
          register: difato_folders

        - name: Check that the last upgrade was finished
          vars:
            difato_is_new: "{{ difato_folders.results | selectattr('stat.exists') | list == [] }}"
          ansible.builtin.command:
            argv: >-
              {{ ['difato', 'server', 'check-upgrade', '--dir', difato_dir]
                 + (['--new-machine'] if difato_is_new | bool else []) }}
          delegate_to: localhost
          become: false
          when: difato_comparison is changed # noqa: no-handler
          changed_when: false

        # The role difato_etcd replaces etcd.conf, so the check gets the settings that it will write.
        # They are read first, because the check may end without reading them, and Ansible fails
        # if it cannot write all input. Without any input, `cat` would wait at ssh's terminal.
        - name: Check that the new release will read the machine's files, and start its front end
          environment:
            NEXT_ETCD_CONF: "{{ '/dev/stdin' if difato_etcd_client is defined else '' }}"
          ansible.builtin.shell:
            stdin: >-
              {{ lookup('ansible.builtin.template', role_path ~ '/../difato_etcd/templates/etcd.conf.j2')
                 if difato_etcd_client is defined else '# No front end.' }}
            cmd: |
              settings=$(cat)
              sh -c {{ lookup('ansible.builtin.file', 'check-files.sh') | quote }} sh 1 \
                  {{ difato_server_deb }} {{ difato_unit_dirs | join(' ') }} <<END
              $settings
              END
          when: difato_comparison is changed # noqa: no-handler
          changed_when: false

    - name: Note that the machine is checked
      ansible.builtin.set_fact:
        difato_is_checked: true

  rescue:
    - name: Note why the machine is refused
      ansible.builtin.set_fact:
        difato_objection: >-
          {{ inventory_hostname }}:
          {{ ansible_failed_result.stderr | default('') or ansible_failed_result.msg }}

- name: Stop if any machine is refused
  vars:
    difato_objections: >-
      {{ ansible_play_hosts | map('extract', hostvars) | selectattr('difato_objection', 'defined')
         | map(attribute='difato_objection') | list }}
  ansible.builtin.assert:
    that: difato_objections | length == 0
    fail_msg: "no package was installed, because of {{ difato_objections | join('; and of ') }}"
    quiet: true
