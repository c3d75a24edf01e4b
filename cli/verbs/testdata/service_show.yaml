apiVersion: blockhouse/v1
kind: Service
name: db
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
