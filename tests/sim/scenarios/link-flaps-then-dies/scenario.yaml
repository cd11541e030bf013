# A move of data is not worth it for a link that is back after two seconds.
about: a service with data and an address stays through a short loss of its link, and leaves at a lasting one
seed: 7
cluster: {nodes: 3}
services: []
lasts: 26s
steps:
  - {at: 1s, ask: "deploy {name: shop, address: 10.0.0.50, state: {dir: data}, spec: {command: [run]}}"}
  - {at: 4s, do: link-down n1 for 2s}
  - {at: 14s, do: link-down n1 for 12s}
expect:
  - {at: 13s, runs: {shop/0: n1}}
  - {at: 21s, runs: {shop/0: n1}}
  - {at: 25s, runs: {shop/0: n2}}
