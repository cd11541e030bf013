# The keys that came with release 0.7.
name: disk
address: [10.0.0.50, {ip: "fd00::50", interface: eth0, attach: [/usr/local/bin/attach]}]
before_start: [[mount, /srv]]
after_stop: [[umount, /srv]]
stop: {isolated_grace: 0s}
spec: {command: [disk]}
---
name: share
needs: [disk]
placement: {with: disk}
spec: {command: [share]}
---
name: shop
replicas: 2
address: 10.0.0.51
after: [disk]
placement: {apart: [share], rebalance: auto}
health: {tcp: {}, on_failure: withdraw}
update: {order: start_first}
spec: {command: [shop], ports: {http: auto}}
---
name: collector
replicas: every_node
spec: {command: [collector]}
