# The settings that all Nomad agents of a benchmark share. They keep the agents from contacting anything but one another.
bind_addr                   = "127.0.0.1"
disable_update_check        = true
disable_anonymous_signature = true

advertise {
  http = "127.0.0.1"
  rpc  = "127.0.0.1"
  serf = "127.0.0.1"
}

server {
  enabled          = true
  bootstrap_expect = 3
}

client {
  enabled           = true
  network_interface = "lo"
  cpu_total_compute = 4000

  # The cloud fingerprinters call a metadata address. The allowlist also excludes any that a later release adds.
  options = {
    "fingerprint.allowlist" = "arch,cgroup,cpu,host,memory,network,nomad,signal,storage"
    "fingerprint.denylist"  = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist"      = "raw_exec"
  }
}

# An agent looks for Consul even with all of this off, so the address is a socket in its folder that does not exist.
consul {
  address          = "unix://absent.sock"
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}

vault {
  enabled = false
}

plugin "raw_exec" {
  config {
    enabled = true
  }
}
