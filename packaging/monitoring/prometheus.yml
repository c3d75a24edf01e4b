# A Prometheus configuration that scrapes one Blockhouse cluster. Set the targets and the cluster
# label, and use the file as it is or merge it into your own. Create the credential on a node with
#
#   clusteradm user create prometheus DIR --role viewer
#
# and move DIR to /etc/prometheus/blockhouse. The manual's page monitoring.md has the details.
rule_files:
  - /usr/share/blockhouse/monitoring/alerts.yml

scrape_configs:
  # The rules and the dashboard select the jobs whose name begins with "blockhouse". Each cluster
  # needs its own job, because it has its own CA.
  - job_name: blockhouse
    # The rules need an interval of at most 30s.
    scrape_interval: 15s
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/blockhouse/ca.crt
      cert_file: /etc/prometheus/blockhouse/node.crt
      key_file: /etc/prometheus/blockhouse/node.key
    static_configs:
      # List every node, including witnesses, as in the column API of "clusteradm node list -o wide".
      - targets:
          - 192.0.2.11:7420
          - 192.0.2.12:7420
          - 192.0.2.13:7420
        labels:
          cluster: san
