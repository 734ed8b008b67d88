# A scrape job for Tidemark's pods in all namespaces. Copy it into the configuration of a Prometheus that runs in the
# Kubernetes cluster and may get, list and watch pods. docs/operations/monitoring.md explains the setup.
scrape_configs:
  - job_name: tidemark
    # Without `security_dir`, delete `scheme`, `tls_config` and `basic_auth`.
    scheme: https
    tls_config:
      ca_file: /etc/prometheus/tidemark/ca.pem
      # Pods are scraped by IP address, but a node issues a certificate for any host name that a client requests.
      # If the nodes have a `tls.crt`, use one of its names and its CA.
      server_name: tidemark
    basic_auth:
      username: prometheus
      password_file: /etc/prometheus/tidemark/password
    kubernetes_sd_configs:
      - role: pod
    relabel_configs:
      # Pods that are not ready are scraped too: their metrics say why.
      - action: keep
        source_labels: [__meta_kubernetes_pod_label_app_kubernetes_io_name, __meta_kubernetes_pod_container_port_name]
        regex: tidemark;http
      - source_labels: [__meta_kubernetes_namespace]
        target_label: namespace
      # Unlike its IP address, a pod's name survives a restart, so its series continue.
      - source_labels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_name]
        separator: /
        target_label: instance
