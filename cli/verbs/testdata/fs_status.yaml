apiVersion: blockhouse/v1
kind: FilesystemList
stale: false
index: 42
items:
  - table: demo:fs1
    state: running
    hosts:
      - n1
      - n3
    replays:
      - journal: 1
        node: n3
        at: "2026-05-06T07:08:09Z"
        done: true
  - table: demo:fs2
    state: stopping
    hosts:
      - n1
    waits:
      - fencing of n2
