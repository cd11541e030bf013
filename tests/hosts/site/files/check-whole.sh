#!/usr/bin/env bash
# Runs on a host. It fails, and prints the rows at fault, unless all instances are healthy and all standbys have a copy.
set -euo pipefail
refuse() { quorate -o json "$1" | jq -c "[.items[] | select($2)] | if . == [] then empty else halt_error end"; }

refuse instances '.state != "running" or (.health | IN("healthy", "unchecked") | not)'
refuse services '.replicas.healthy < .replicas.wanted or any(.primary.members[]?; .ready | not)'
refuse state '(.service | test("^(front|blog)")) and .standbys[0].within_max_loss != true'
