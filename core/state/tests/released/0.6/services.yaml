# The keys that came with release 0.6.
name: ledger
spec: {command: [ledger]}
state: {dir: data, max_loss: 0s}
---
name: cache
spec: {command: [cache]}
state: {dir: data, max_loss: all}
