# Sets up a Blockhouse cluster with a LUN, a snapshot schedule, a webhook and a user. A second run
# changes nothing. Install the package on every machine of the inventory group "blockhouse" first,
# and adapt the variables. The webhook's URL is a secret, so keep it in a vault:
#
#   ansible-playbook -i inventory --become -e @vault.yml --ask-vault-pass cluster.yml
- name: Set up a Blockhouse cluster
  hosts: blockhouse
  gather_facts: false
  any_errors_fatal: true
  vars:
    cluster_name: prod
    lun_size: 100G
    initiator: iqn.1993-08.org.debian:01:abc
    certificate_dir: /root/monitoring
    health: "{{ groups.blockhouse | map('extract', hostvars, ['status', 'stdout']) | map('from_json') | map(attribute='health') | list }}"
    members: "{{ groups.blockhouse | zip(health) | rejectattr('1', 'eq', 'uninitialised') | map('first') | list }}"
    # A member comes first, so that a new or reinstalled machine never creates a second cluster.
    first_node: "{{ (members + groups.blockhouse) | first }}"
    joining: "{{ groups.blockhouse | difference(members + [first_node]) }}"
    first_address: "{{ hostvars[first_node].blockhouse_api | default(first_node) }}"
  environment:
    BLOCKHOUSE_SOCKET: "{{ blockhouse_socket | default('/run/blockhouse/clusterd.sock') }}"

  tasks:
    - name: Find the machines that have not joined
      ansible.builtin.command: clusteradm status -o json
      register: status
      changed_when: false

    - name: Create the cluster
      when: inventory_hostname == first_node
      ansible.builtin.command:
        argv: [clusteradm, init, "{{ cluster_name }}", --if-not-exists, -o, json]
      register: result
      changed_when: result.rc == 0 and (result.stdout | from_json).changed

    # Each token is new, so it is created only if a machine needs it.
    - name: Create a join token
      when: inventory_hostname == first_node and joining | length > 0
      ansible.builtin.command: clusteradm token create --quiet --ttl 10m --uses {{ joining | length }}
      register: token
      no_log: true

    - name: Join the cluster
      when: inventory_hostname != first_node
      throttle: 1
      ansible.builtin.command:
        argv: [clusteradm, join, "{{ first_address }}", --token-file, "-", --if-not-exists, -o, json]
        stdin: "{{ hostvars[first_node].token.stdout | default('') }}"
      register: result
      changed_when: result.rc == 0 and (result.stdout | from_json).changed
      no_log: true

    - name: Wait until every node can store replicas
      run_once: true
      ansible.builtin.command: clusteradm node list -o json
      register: nodes
      until: >-
        nodes.rc == 0 and (nodes.stdout | from_json)['items'] | map(attribute='workers.storage.state', default='')
        | reject('eq', 'serving') | list == []
      retries: 60
      delay: 1
      changed_when: false

    # Unlike --replicas of a volume, the default can change when the inventory grows.
    - name: Set the number of replicas for new volumes
      run_once: true
      ansible.builtin.command: clusteradm cluster defaults --replicas {{ [groups.blockhouse | length, 3] | min }} -o json
      register: result
      changed_when: result.rc == 0 and (result.stdout | from_json).changed

    - name: Create the objects
      run_once: true
      ansible.builtin.command:
        argv: "{{ ['clusteradm'] + item + ['--if-not-exists', '-o', 'json'] }}"
      loop:
        - [target, create, disks]
        - [acl, add, disks, "{{ initiator }}"]
        - [lun, create, db, --target, disks, --size, "{{ lun_size }}"]
        - [schedule, add, snapshot, hourly, --when, hourly, --volume, db, --keep, "24"]
        - [user, create, monitoring, "{{ certificate_dir }}", --role, viewer]
      register: result
      changed_when: result.rc == 0 and (result.stdout | from_json).changed

    - name: Send notifications to a webhook
      run_once: true
      ansible.builtin.command:
        cmd: clusteradm notify add webhook chat --url-file - --if-not-exists -o json
        stdin: "{{ webhook_url }}"
      register: result
      changed_when: result.rc == 0 and (result.stdout | from_json).changed
      no_log: true
