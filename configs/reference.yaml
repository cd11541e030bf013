# Every key of a node's file with its unit and its default. A key without a value is left to its default,
# which the comment names. Lengths of time carry their unit: 500ms, 10s, 5m, 1h. Unknown keys are refused.

# -- who and where -------------------------------------------------------------------------------------
node_id: n1                      # required: the node's name, unique in the cluster; a-z A-Z 0-9 - . _
bind_addr: 127.0.0.1:7000        # HOST:PORT for traffic between nodes; the two ports below use its host too.
                                 # Loopback unless told otherwise, so :7000 is loopback; 0.0.0.0:7000 is everywhere.
                                 # All traffic is encrypted
grpc_port: 7001                  # the API; 0 picks a free port
http_port: 7002                  # REST, metrics and health; 0 picks a free port
addresses:                       # where others reach this node, a list of {segment: main, host: 10.0.0.1, port: 7000},
                                 # one for each network; default: bind_addr or, where that is every address, the one
                                 # from which this host reaches the others
data_dir:                        # default: the state folder of the account, such as ~/.local/state/quorate
state_disk:                      # where a disk for state folders and their copies is mounted; default: they are in data_dir
labels: {}                       # for placement: {zone: a, disk: ssd}; node is taken by the node's name

# -- the cluster ---------------------------------------------------------------------------------------
bootstrap: false                 # begin a cluster here, unless data_dir already holds one
join:
  addresses: []                  # bind_addr of any nodes of the cluster to come to
  token:                         # what quorate join-token prints; with it this file is for its owner's eyes only.
                                 # --token-file FILE and the variable QUORATE_TOKEN keep it out of here

# -- what the node offers ------------------------------------------------------------------------------
resources:
  cpu:                           # cores; default: as measured
  memory_mib:                    # MiB (2^20 bytes); default: as measured
  reserved_cpu: 0                # cores kept back for the host
  reserved_memory_mib: 0         # MiB kept back for the host
service:
  executor_type: process         # for services that name no executor
  min_uptime: 5s                 # an instance here counts as healthy once it has run for so long, unless its service says
                                 # otherwise by health.min_uptime; at most 10s
  default_priority: normal       # critical | high | normal | low; cluster setting
  handover_timeout: 1m           # how long instances and their data may take to move away when this host shuts down
  trace_writes: true             # copies find the changes of large files in the kernel's trace of disk writes
  names:                         # true | false: NAME.quorate.internal works on this host; by default only under quorate.service
  private_clients: []            # public addresses and networks that may use private ports, such as 203.0.113.0/24
  keep_deleted: 30d              # data of deleted services stay here so long; 0s: they are erased at once
operators:                       # what services of non-admins may use here. While no key has a value, they may use
                                 # everything, as this node's account; once one has, only what is listed
  executors:                     # default: [process]
  users:                         # such as [app, "1000"]
  paths:                         # such as [/srv/apps]
  volumes:
  networks:
  units:
  plugins:
  capabilities:
exec:
  allow: "off"                   # off | admin | operator: who may run commands inside the instances of this node
limits:
  specs_mib: 256                 # memory for all services and jobs with their earlier versions

# -- cluster settings ----------------------------------------------------------------------------------
# The file of the node that bootstraps seeds these. Afterwards quorate settings get|set holds and changes
# them; a file that differs is reported, and the cluster's value is in force.
timing:
  profile: default               # default | lan | fast | wan: sets all below; each may be set by itself
  kill_margin: 200ms             # how long a kill may take
  clock_drift: 1                 # percent by which a clock's rate may be off
  raft_heartbeat: 100ms
  election_min: 400ms            # the shortest election timeout
  election_max: 800ms            # the longest
heartbeat:
  interval: 1s                   # from one heartbeat of a node to the next
  timeout: 5s                    # the lease: without an answer for so long a node stops what it may not keep
raft:
  heartbeat_timeout:             # another way to give timing: election_min is this, raft_heartbeat a tenth of it
  election_timeout:              # and election_max is heartbeat_timeout plus this
  snapshot_interval: 1d          # a snapshot after so long, if anything was written; this node only
  snapshot_entries: 10000        # or after so many entries; this node only
  snapshot_mib: 64               # or after so many MiB were written; this node only
split_brain:
  enable: true                   # cannot be switched off
  role: member                   # member | witness (votes, hosts nothing) | agent (no log, no vote) | primary (weight 2) |
                                 # secondary (weight 1)
  weight: 1                      # the heaviest healthy voter leads
  arbiters: []                   # what should always answer this node: [{name: gateway, tcp: 10.0.0.1:22}]; a refusal
                                 # counts as an answer; an arbiter never votes; this node only
  autonomous_shutdown: on        # on: a node that is cut off stops all but critical services; off: none. Without this line,
                                 # it stops only what could run twice; cluster setting
parent:                          # with a name and a token, this cluster is a cell: one node of another cluster
  name:                          # such as site-a
  token_file:                    # holds what `quorate join-token` prints in the parent
  labels: {}
fencing:
  auto: on                       # fence a lost node that holds exclusive services without being asked
  delay: 0s                      # wait this long before
  methods: []                    # how others fence this node: levels, tried one after the other, each a list of methods
                                 # that all have to succeed. The nodes that fence need the agent and the file named here.
                                 #   - - name: ipmi
                                 #       agent: fence_ipmilan        # a ClusterLabs fence agent, or exec: [program, argument],
                                 #                                   # docker: container, podman: container, virsh: domain
                                 #       parameters: {ip: 10.0.0.9, username: admin, lanplus: 1}
                                 #       password_file: /etc/quorate/bmc-n1   # mode 0600, on each node that may fence
                                 #       action: off                 # off | reboot (off, proven, then on again)
                                 #       timeout: 20s                # for each call; without it 3s, and for an agent what
                                 #                                   # it asks for itself
                                 #       attempts: 2                 # before the next level
                                 #       delay: 0s                   # before each deed
                                 #   - - {virsh: n1, connect: qemu+ssh://host/system}
                                 # exec is called as PROGRAM off|on|status; status prints off when nothing can run
evidence:
  silence: on                    # off: silence never proves anything here (a paused VM); this node only
guard:
  reset: off                     # on: reset the host when a kill at a deadline takes longer than half of kill_margin;
                                 # needs root and the kernel's sysrq; a guard that runs already goes on as it was started
  watchdog: off                  # on, or a device such as /dev/watchdog0: resets the host if guard and twin are both dead
                                 # at a deadline
stop:
  max_grace: 2m                  # no service may ask for longer to stop
kv:
  quota_mib: 256                 # MiB of memory, all keys and values together
  max_value_kib: 1024            # KiB, one key with its value; at most 1024

# -- the rest ------------------------------------------------------------------------------------------
log:
  level: info                    # error | warn | info | debug | trace
  file:                          # default: quorate.log in data_dir
history:
  max_mib: 256                   # of this node's own views, for --at and bundles; 0 records nothing
dns:                             # off without a port
  port:                          # such as 8600
  host: 127.0.0.1
  domains: [quorate]
gossip:                          # off without a port
  port:                          # such as 7946
  profile: lan                   # local | lan | wan
  tags: {}
  handlers: []                   # [{events: "user:deploy", path: /usr/local/bin/deploy, timeout: 30s, user: nobody}]
backup:                          # none are made without a folder or a command
  every: 1h
  dir:                           # such as /mnt/backup
  keep: 48                       # in that folder
  command: []                    # takes $QUORATE_BACKUP away
  artifacts: all                 # all | dir | none
  keys: true                     # the key of secrets, and that of the CA which tokens name
notify:
  after: 30s                     # an alert has to last so long, and to be gone for so long
  cut_off_after: 30s             # for a side without quorum, while another may have one
  receivers: []                  # {webhook: URL}, {mail: ADDRESS} or {command: [program]}
traces:
  endpoint:                      # OTLP over HTTP, such as http://127.0.0.1:4318
  headers: {}
plugin:
  enable: false
  plugins: []                    # {name: network, path: /opt/plugins/network, timeout: 10s}
