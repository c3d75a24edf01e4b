apiVersion: blockhouse/v1
kind: Volume
name: v1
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
