apiVersion: blockhouse/v1
kind: Volume
name: v2
uuid: 4a1c0f2e-0000-4000-8000-000000000002
size: 1099511627776
block_size: 4096
state: ready
health: degraded
cause: the replica on n2 is resyncing (1m20s left)
epoch: 7
primary: n1
isr:
  - n1
  - n3
replicas:
  - n1
  - n3
  - n2
luns: []
members:
  - node: n1
    state: primary
    role: serving
    dirty: 0
  - node: n3
    state: in-sync
    role: standby
    dirty: 0
    repaired: 2
  - node: n2
    state: resyncing
    role: standby
    dirty: 3221225472
    done: 1073741824
    sent: 1048576
    rate: 41943040
    eta_ns: 80000000000
    replaces: n3
lease_left_ns: 1800000000
failover_ns: 412000000
next: n3
compared:
  state: done
  began: "0001-01-01T00:00:00Z"
  done: 1099511627776
  size: 1099511627776
  damaged: 8192
  rate: 0
lineage: l1
