#!/usr/bin/env bash
# Runs on a host, and prints one line for each thing that a clone could leave behind. The first word is its kind.
set -eu
list() { "${@:2}" | sed "s/^/$1 /"; } # KIND COMMAND..
list container docker ps --all --format '{{.Names}} {{.Labels}}'
list network docker network ls --format '{{.Name}} {{.Labels}}'
list volume docker volume ls --format '{{.Name}} {{.Labels}}'
list bridge ip -brief link show type bridge
nft list tables
list process ps axeww -o args=
list process find /proc -maxdepth 2 -name cwd -printf '%l\n' 2>/dev/null
list mount findmnt --list --noheadings --output TARGET,SOURCE
list group find /sys/fs/cgroup -type d 2>/dev/null
list file find /var/lib/quorate 2>/dev/null
