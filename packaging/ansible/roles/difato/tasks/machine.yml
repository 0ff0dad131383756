---
# A guest takes a new kernel at its next replacement, so this restarts nothing.
- name: Install what the wall vm needs
  when: difato_wall_is_vm | bool
  block:
    - name: Install QEMU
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

    - name: Copy the image
      ansible.builtin.copy:
        src: "{{ difato_image_deb }}"
        dest: "{{ difato_server_image_deb }}"
        mode: "0644"
      when: difato_image_deb | length > 0

    - name: Install the image
      ansible.builtin.apt:
        deb: "{{ difato_server_image_deb }}"
      when: difato_image_deb | length > 0
