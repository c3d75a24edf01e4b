apiVersion: blockhouse/v1
kind: FenceList
stale: false
index: 42
items:
  - node: n1
    incarnation: 4
    epoch: 12
    since: "2026-11-25T11:57:00Z"
    reason: no lease renewal for 2s
    waiting: 'manual confirmation by an operator who has reset it: clusteradm fence_manual n1'
    attempts: 0
