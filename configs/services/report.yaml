# A job: runs to its end at set times, once for each, on whichever node has room.
job: report
schedule: "30 2 * * MON-FRI"
time_zone: Europe/Berlin
timeout: 10m
retries: 2
spec:
  command: [sh, -c, "echo report $QUORATE_RUN for $QUORATE_SCHEDULED_AT; df -h /"]
