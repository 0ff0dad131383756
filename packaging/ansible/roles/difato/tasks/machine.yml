---
# A running server gets these only in its turn, so that they have run before the next one gets them.
- name: Install what the wall vm needs
  when: difato_wall_is_vm | bool
  block:
    - name: Install QEMU
      when: not difato_only_compares | default(false)
      block:
        - name: Try with the machine's list of packages
          ansible.builtin.apt: &qemu
            name: qemu-system-x86
            install_recommends: false
      rescue:
        - name: Try with a new list
          ansible.builtin.apt:
            <<: *qemu
            update_cache: true

    # A new server's installation makes its own trial.
    - name: Boot a guest from the new image on trial
      ansible.builtin.shell:
        cmd: |
          sh -c {{ lookup('ansible.builtin.file', 'trial-boot.sh') | quote }} sh \
              {{ difato_server_image_deb }} {{ difato_server_dir }}
      changed_when: false
      when: difato_turn is defined and difato_image_deb | length > 0

    - name: Install the image
      ansible.builtin.apt:
        deb: "{{ difato_server_image_deb }}"
        allow_downgrade: true
      when: difato_image_deb | length > 0
      register: difato_image
