apiVersion: blockhouse/v1
kind: ServiceList
stale: false
index: 42
items:
  - name: db
    state: started
    node: n2
    last: n1
    resources:
      - type: fs
        name: data
      - type: ip
        name: address
        params:
          address: 192.0.2.50/24
    nodes:
      - n1
      - n2
    failures:
      - 'n1: start of ip:address: the address is in use by another machine'
  - name: web
    state: lost
    node: n3
    why: n3 was running the service and has not been fenced yet
    waits_for: fence
    next: clusteradm fence list
    frozen: true
    resources:
      - type: ocf:heartbeat:apache
        name: apache
