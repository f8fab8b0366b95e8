# Scrapes every node of a cluster. Start it with: prometheus --config.file=config/prometheus/prometheus.yaml
global:
  scrape_interval: 15s
rule_files:
  - alerts.yaml
scrape_configs:
  - job_name: ringraft
    # A cluster with a secret requires a reader token: ringraft token create reader --name prometheus
    # authorization:
    #   credentials_file: /etc/prometheus/ringraft-token
    # A cluster with TLS also requires its authority's certificate:
    # scheme: https
    # tls_config:
    #   ca_file: /etc/prometheus/ringraft-ca.pem
    static_configs:
      - targets: [127.0.0.1:8770]
