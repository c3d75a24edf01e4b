---
time: "2026-11-25T11:57:00Z"
index: 39
kind: node.lost
text: 'node n1 is lost: no lease renewal for 2s'
data:
  node: n1
