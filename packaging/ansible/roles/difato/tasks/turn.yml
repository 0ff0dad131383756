---
- name: Take the turn of {{ difato_turn }}
  when: inventory_hostname == difato_turn
  any_errors_fatal: true
  block:
    - name: Wait until all servers are active, unless this one is down anyway
      ansible.builtin.command:
        argv: [difato, status, --dir, "{{ difato_dir }}", --json]
      delegate_to: localhost
      become: false
      register: difato_status
      until: difato_may_restart | bool
      retries: "{{ difato_wait_seconds | int // 2 }}"
      delay: 2
      changed_when: false
      failed_when: not difato_may_restart | bool

    - name: Mark the start of the turn
      ansible.builtin.file:
        path: "{{ difato_turn_marker }}"
        state: touch
        mode: "0644"

    - name: Change the package and the settings
      ansible.builtin.import_tasks: change.yml

    - name: Restart the server
      ansible.builtin.systemd:
        name: difato-server
        state: restarted

    - name: Wait until all servers are active
      ansible.builtin.command:
        argv: [difato, status, --dir, "{{ difato_dir }}", --json]
      delegate_to: localhost
      become: false
      register: difato_status
      until: difato_all_active | bool
      retries: "{{ difato_wait_seconds | int // 2 }}"
      delay: 2
      changed_when: false

    - name: Mark the end of the turn
      ansible.builtin.file:
        path: "{{ difato_turn_marker }}"
        state: absent
