# For the containers of docker-compose.yml. Elsewhere, copy the scrape job and change its targets. kubernetes.yml has a job for pods.
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: tidemark
    static_configs:
      - targets: [broker-1:9644, broker-2:9644, broker-3:9644]
