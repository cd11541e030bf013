# Scrape every node. The token is that of `quorate token create prometheus --role viewer`; ca.pem is in any node's data
# directory.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [rules.yml]
scrape_configs:
  - job_name: quorate
    scheme: https
    authorization: {credentials_file: quorate.token}
    tls_config: {ca_file: ca.pem, server_name: node.quorate}
    static_configs:
      - targets: ["n1:7002", "n2:7002", "n3:7002"]
