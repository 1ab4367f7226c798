# Builds a Shoal cluster, and applies cluster.toml to it (docs/operating/automation.md, "Ansible").
- name: Run a Shoal cluster
  hosts: shoal
  become: true
  gather_facts: false
  vars:
    members: "{{ ansible_play_hosts | map('extract', hostvars) | selectattr('member.rc', 'eq', 0) | map(attribute='inventory_hostname') | list }}"
    first: "{{ (members + groups.shoal) | first }}"
  # An unreachable host may be the only member, and the others would create a second cluster.
  any_errors_fatal: true
  tasks:
    - name: Find the peers that are not members
      ansible.builtin.command: shoal cluster show
      register: member
      check_mode: false
      changed_when: false
      failed_when: member.rc not in [0, 5]

    - name: Create the cluster
      ansible.builtin.command: shoal cluster init --name prod --if-absent --json
      when: inventory_hostname == first and not ansible_check_mode
      register: result
      changed_when: result.rc == 0 and (result.stdout | from_json).changed

    - name: Create a join token
      ansible.builtin.command: shoal cluster token --ttl 10m
      delegate_to: "{{ first }}"
      when: member.rc == 5 and inventory_hostname != first
      register: token
      no_log: true

    - name: Join the cluster
      ansible.builtin.command:
        cmd: shoal cluster join --if-absent
        stdin: "{{ token.stdout }}"
      when: member.rc == 5 and inventory_hostname != first
      no_log: true

    - name: Add the disks
      ansible.builtin.command: shoal disk add {{ item | quote }} --if-absent --json
      loop: "{{ shoal_disks }}"
      when: not ansible_check_mode
      register: result
      changed_when: result.rc == 0 and (result.stdout | from_json).changed

    - name: Wait until the cluster is healthy
      ansible.builtin.command: shoal status --wait
      run_once: true
      changed_when: false

    - name: Apply the policies, volumes and exports
      ansible.builtin.command:
        cmd: shoal apply - --json {{ '--dry-run' if ansible_check_mode else '' }}
        stdin: "{{ lookup('file', 'cluster.toml') }}"
      run_once: true
      delegate_to: "{{ first }}"
      check_mode: false
      when: members | length > 0 or not ansible_check_mode
      register: result
      changed_when: result.rc == 0 and (result.stdout | from_json).changed
