# The keys that came with release 0.10.
name: eager
restart: {move_after: 1}
spec: {command: [serve]}
---
name: settled
restart: {move_after: never}
state: {dir: data}
spec: {command: [serve]}
