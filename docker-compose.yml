# Three brokers, Prometheus and Grafana on one machine: a test cluster, and a template for a production one.
#
#   docker compose up --build --detach
#   docker compose exec broker-1 tidemark cluster health
#   docker compose exec broker-1 tidemark topic create orders --partitions 6
#   docker compose kill broker-2        # the other two keep serving
#   docker compose down --volumes       # deletes everything
#
# Prometheus is at http://127.0.0.1:9090, Grafana at http://127.0.0.1:3000 (without a login), and the brokers' metrics and health
# checks at http://127.0.0.1:9644 to 9646.
#
# Clients on the host connect to 127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094.
# Clients in other containers connect to broker-1:9092,broker-2:9093,broker-3:9094.
#
# Without access to a container registry: `cargo build --release`, `sudo deploy/base-images.sh`, and then
#   BUILDER=debian:bookworm-slim docker compose up --build --detach broker-1 broker-2 broker-3 prometheus

x-broker: &broker
  image: tidemark:0.6.0
  build:
    context: .
    dockerfile: deploy/Dockerfile
    args:
      BUILDER: ${BUILDER:-rust:1.100-bookworm}
      TIDEMARK_COMMIT: ${TIDEMARK_COMMIT:-}
  restart: unless-stopped
  # Longer than `shutdown_timeout`, so that a graceful shutdown can transfer leadership and close the logs.
  stop_grace_period: 30s
  # The broker needs no privilege, and writes only to its volume.
  user: "10001:10001"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-environment: &environment
  # The same on every node. A node resolves the names again for each connection.
  TIDEMARK_CONTROLLERS: 1@broker-1:9092,2@broker-2:9093,3@broker-3:9094
  TIDEMARK_HTTP_LISTEN: 0.0.0.0:9644
  # The published port. Clients that connect to it are given the brokers' addresses on the host.
  TIDEMARK_LISTENERS: host=0.0.0.0:19092

services:
  broker-1:
    <<: *broker
    hostname: broker-1
    environment:
      <<: *environment
      TIDEMARK_NODE_ID: 1
      TIDEMARK_LISTEN: 0.0.0.0:9092
      TIDEMARK_ADVERTISED_ADDRESS: broker-1:9092
      TIDEMARK_ADVERTISED_LISTENERS: host=127.0.0.1:9092
    ports: ["127.0.0.1:9092:19092", "127.0.0.1:9644:9644"]
    volumes: ["broker-1:/var/lib/tidemark"]

  broker-2:
    <<: *broker
    hostname: broker-2
    environment:
      <<: *environment
      TIDEMARK_NODE_ID: 2
      TIDEMARK_LISTEN: 0.0.0.0:9093
      TIDEMARK_ADVERTISED_ADDRESS: broker-2:9093
      TIDEMARK_ADVERTISED_LISTENERS: host=127.0.0.1:9093
      TIDEMARK_BROKERS: 127.0.0.1:9093
    ports: ["127.0.0.1:9093:19092", "127.0.0.1:9645:9644"]
    volumes: ["broker-2:/var/lib/tidemark"]

  broker-3:
    <<: *broker
    hostname: broker-3
    environment:
      <<: *environment
      TIDEMARK_NODE_ID: 3
      TIDEMARK_LISTEN: 0.0.0.0:9094
      TIDEMARK_ADVERTISED_ADDRESS: broker-3:9094
      TIDEMARK_ADVERTISED_LISTENERS: host=127.0.0.1:9094
      TIDEMARK_BROKERS: 127.0.0.1:9094
    ports: ["127.0.0.1:9094:19092", "127.0.0.1:9646:9644"]
    volumes: ["broker-3:/var/lib/tidemark"]

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    ports: ["127.0.0.1:9090:9090"]
    # Both this image and the one of deploy/base-images.sh have promtool, but only the newer one has `check healthy`.
    healthcheck:
      test: [CMD, promtool, query, instant, "http://127.0.0.1:9090", "vector(1)"]
      interval: 5s
      timeout: 3s
      start_period: 60s
      retries: 3
    volumes:
      - ./deploy/prometheus:/etc/prometheus:ro
      - prometheus:/prometheus

  grafana:
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /var/lib/grafana/dashboards/tidemark.json
    ports: ["127.0.0.1:3000:3000"]
    # The image is based on Alpine, whose busybox has wget. Never tried.
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:3000/api/health"]
      interval: 5s
      timeout: 3s
      start_period: 60s
      retries: 3
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    depends_on: [prometheus]

volumes:
  broker-1:
  broker-2:
  broker-3:
  prometheus:
  grafana:
