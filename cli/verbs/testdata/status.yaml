apiVersion: blockhouse/v1
health: faulted
stale: false
problems:
  - severity: faulted
    code: node.lost
    kind: node
    name: n1
    what: node n1 is lost and has not been fenced yet
    cause: 'no lease renewal for 2s; fencing is waiting for: manual confirmation by an operator who has reset it: clusteradm fence_manual n1'
    action: start the node again, or reset it manually and then confirm the reset
    command: clusteradm fence_manual n1
  - severity: degraded
    code: volume.single-replica
    kind: volume
    name: v1
    what: volume v1 is degraded
    cause: 'not redundant: the volume has only one replica'
    action: keep a backup, because the data is lost if n3 is lost
cluster: demo
uuid: u
node: n2
version: 0.1.0
epoch: 12
view: 8
index: 42
quorum:
  quorate: true
  leader: n2
  voters:
    - n1
    - n2
    - n3
  online:
    - n2
    - n3
  needed: 2
  term: 7
  commit: 42
  survives: 0
  profile: normal
  incarnation: 0
nodes:
  - name: n1
    state: lost
    index: 1
    incarnation: 4
    boot_id: b1
    roles:
      - voter
      - storage
    vote: voter
    raft: 127.0.0.11:7421
    api: 127.0.0.11:7420
    gossip: 127.0.0.11:7422
    portals:
      - 127.0.0.11:3260
    initiator: iqn.2026-11.io.blockhouse:n1
    chap: false
    lease_left_ns: 0
    control: unknown
    since: "2026-11-25T11:57:00Z"
    reason: no lease renewal for 2s
    format: 1
  - name: n2
    state: online
    index: 2
    incarnation: 5
    boot_id: b2
    roles:
      - voter
      - storage
      - host
    vote: leader
    raft: 127.0.0.12:7421
    api: 127.0.0.12:7420
    gossip: 127.0.0.12:7422
    portals:
      - 127.0.0.12:3260
    initiator: iqn.2026-11.io.blockhouse:n2
    chap: false
    lease_left_ns: 1900000000
    control: up
    workers:
      locks:
        kind: locks
        pid: 102
        started: "2026-11-25T11:59:58Z"
        incarnation: w2
        state: shut
        index: 41
      storage:
        kind: storage
        pid: 101
        started: "2026-11-24T10:00:00Z"
        incarnation: w1
        state: serving
        index: 42
    since: "2026-11-24T10:00:00Z"
    format: 1
    self_fence:
      watchdog: armed
      timeout_ns: 5000000000
      sbd: watching
    quorum_disk:
      state: alive
      score: 2
      min_score: 1
      sees_leader: true
      age_ns: 0
    space:
      path: /srv/volumes
      free: 3298534883328
      size: 10995116277760
    data_space:
      path: /var/lib/blockhouse
      free: 94371840
      size: 21474836480
  - name: n3
    state: online
    index: 3
    incarnation: 0
    boot_id: ""
    roles:
      - voter
      - storage
    vote: voter
    raft: ""
    api: ""
    gossip: ""
    portals: null
    initiator: ""
    chap: false
    lease_left_ns: 1800000000
    control: up
    since: "2026-11-24T11:00:00Z"
    format: 1
volumes:
  - name: v1
    uuid: 4a1c0f2e-0000-4000-8000-000000000001
    size: 67108864
    block_size: 512
    state: ready
    health: degraded
    cause: 'not redundant: the volume has only one replica'
    epoch: 3
    primary: n3
    isr:
      - n3
    replicas:
      - n3
    luns:
      - iqn.2026-11.io.blockhouse:demo:disks/1
    members:
      - node: n3
        state: primary
        role: serving
        dirty: 0
    lineage: l0
fences:
  - node: n1
    incarnation: 4
    epoch: 12
    since: "2026-11-25T11:57:00Z"
    reason: no lease renewal for 2s
    waiting: 'manual confirmation by an operator who has reset it: clusteradm fence_manual n1'
    attempts: 0
luns:
  - target: iqn.2026-11.io.blockhouse:demo:disks
    lun: 1
    volume: v1
    generation: 9
    read_only: false
    state: ok
    wwid: 36e0c0de000000000000000000000001
    urls:
      - iscsi://127.0.0.13:3260/iqn.2026-11.io.blockhouse:demo:disks/1
targets:
  - iqn: iqn.2026-11.io.blockhouse:demo:disks
    tid: 1
    luns:
      - target: iqn.2026-11.io.blockhouse:demo:disks
        lun: 1
        volume: v1
        generation: 9
        read_only: false
        state: ok
        wwid: 36e0c0de000000000000000000000001
        urls:
          - iscsi://127.0.0.13:3260/iqn.2026-11.io.blockhouse:demo:disks/1
    acl:
      open: false
      initiators:
        - iqn.1993-08.org.debian:01:abc
      addresses:
        - 192.0.2.0/24
    portals:
      - 127.0.0.11:3260,1
      - 127.0.0.13:3260,3
    sessions: 2
format:
  in_force: 0
  possible: 0
  known: 0
