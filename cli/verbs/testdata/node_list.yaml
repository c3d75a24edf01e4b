apiVersion: blockhouse/v1
kind: NodeList
stale: false
index: 42
items:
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
