# A service that writes its own consistent copy.
name: dumped
state:
  dir: data
  snapshot: [sh, -c, 'cp -a "$QUORATE_STATE_DIR/." "$QUORATE_SNAPSHOT_DIR"']
  backup: {repository: STORAGE/backups, schedule: "@yearly"}
spec: {command: [sleep, "999"]}
