apiVersion: blockhouse/v1
kind: LockspaceList
stale: false
index: 42
items:
  - name: fs1
    id: 770888425
    state: running
    change: 3
    why: n3 joined
    index: 40
    started: 42
    members:
      - node: n1
        id: 1
        state: running
      - node: n3
        id: 3
        state: running
  - name: fs2
    id: 7
    state: stopping
    change: 4
    why: n2 failed
    index: 41
    waits:
      - n3 to stop
      - fencing of n2
    next: clusteradm fence_manual n2
    members:
      - node: n1
        id: 1
        state: stopped
      - node: n3
        id: 3
        state: stopping
