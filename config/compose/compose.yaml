# Three regions on one machine, with Prometheus and Grafana. See docs/operating/compose.md.
#
#   docker compose up --detach
#   docker compose run --rm -T password | docker login 127.0.0.1:5001 -u dev --password-stdin
name: longshore

x-restricted: &restricted
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}

x-longshore: &longshore
  <<: *restricted
  image: ${LONGSHORE_IMAGE:-localhost/longshore:compose}
  pull_policy: never
  user: "65532:65532"
  tmpfs: ["/tmp:mode=1777,size=256m"]

x-node: &node
  <<: *longshore
  entrypoint: [/usr/bin/longshore-node]
  restart: unless-stopped
  stop_grace_period: 60s
  depends_on:
    prepare: {condition: service_completed_successfully}

x-environment: &environment
  LONGSHORE_HTTP_LISTEN: 0.0.0.0:5000
  LONGSHORE_HTTP_PLAIN: "true"
  LONGSHORE_PEER_LISTEN: 0.0.0.0:7000
  LONGSHORE_METRICS_LISTEN: 0.0.0.0:5100
  LONGSHORE_STORAGE_DATA: /var/lib/longshore
  LONGSHORE_BOOTSTRAP_SECRET_FILE: /bootstrap/secret
  LONGSHORE_BOOTSTRAP_PEERS: paris:7000,virginia:7000,tokyo:7000
  # There is no load balancer to wait for.
  LONGSHORE_SHUTDOWN_LAME_DUCK: 0s
  # For `docker compose exec REGION cluster-cli`.
  LONGSHORE_ENDPOINTS: unix:/var/lib/longshore/admin.sock
  LONGSHORE_HOME: /tmp/cluster-cli

x-busybox: &busybox
  <<: *restricted
  # The musl build is static, so it also runs in Longshore's image.
  image: busybox:1.37.0-musl
  network_mode: none

services:
  paris:
    <<: *node
    # Built only if the image is missing. The other services use the result.
    build: {context: ../.., dockerfile: config/container/Containerfile}
    environment:
      <<: *environment
      LONGSHORE_HTTP_PUBLIC_URL: http://127.0.0.1:${PARIS_PORT:-5001}
      LONGSHORE_PEER_ADDRESS: paris:7000
      LONGSHORE_REGION_LOCATION: "48.86,2.35"
      LONGSHORE_BOOTSTRAP_MODE: init
      LONGSHORE_BOOTSTRAP_REGION: paris
      LONGSHORE_BOOTSTRAP_INIT_FILE: /bootstrap/init
      LONGSHORE_BOOTSTRAP_ADMIN_USER: dev
      LONGSHORE_BOOTSTRAP_ADMIN_PASSWORD_FILE: /bootstrap/password
    ports: ["127.0.0.1:${PARIS_PORT:-5001}:5000"]
    volumes: ["paris:/var/lib/longshore", "bootstrap:/bootstrap"]

  virginia:
    <<: *node
    environment:
      <<: *environment
      LONGSHORE_HTTP_PUBLIC_URL: http://127.0.0.1:${VIRGINIA_PORT:-5002}
      LONGSHORE_PEER_ADDRESS: virginia:7000
      LONGSHORE_REGION_LOCATION: "38.95,-77.45"
      LONGSHORE_BOOTSTRAP_MODE: join
      LONGSHORE_BOOTSTRAP_REGION: virginia
    ports: ["127.0.0.1:${VIRGINIA_PORT:-5002}:5000"]
    volumes: ["virginia:/var/lib/longshore", "bootstrap:/bootstrap:ro"]

  tokyo:
    <<: *node
    environment:
      <<: *environment
      LONGSHORE_HTTP_PUBLIC_URL: http://127.0.0.1:${TOKYO_PORT:-5003}
      LONGSHORE_PEER_ADDRESS: tokyo:7000
      LONGSHORE_REGION_LOCATION: "35.68,139.69"
      LONGSHORE_BOOTSTRAP_MODE: join
      LONGSHORE_BOOTSTRAP_REGION: tokyo
    ports: ["127.0.0.1:${TOKYO_PORT:-5003}:5000"]
    volumes: ["tokyo:/var/lib/longshore", "bootstrap:/bootstrap:ro"]

  prepare:
    <<: *busybox
    user: "0:0"
    cap_add: [CHOWN, DAC_OVERRIDE]
    entrypoint: [/bin/sh, /prepare.sh]
    volumes:
      - ./prepare.sh:/prepare.sh:ro,z
      - bootstrap:/bootstrap
      - paris:/regions/paris
      - virginia:/regions/virginia
      - tokyo:/regions/tokyo

  setup:
    <<: *longshore
    entrypoint: [/bootstrap/busybox, sh, /setup.sh]
    environment:
      LONGSHORE_ENDPOINTS: unix:/var/lib/longshore/admin.sock
      LONGSHORE_HOME: /tmp/cluster-cli
    volumes:
      - ./setup.sh:/setup.sh:ro,z
      - bootstrap:/bootstrap
      - paris:/var/lib/longshore
    depends_on: [paris, virginia, tokyo]

  # Prints the password of the user dev.
  password:
    <<: *busybox
    profiles: [tools]
    user: "65532:65532"
    entrypoint: [/bin/cat, /bootstrap/password]
    volumes: ["bootstrap:/bootstrap:ro"]

  prometheus:
    <<: *restricted
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --storage.tsdb.retention.size=1GB
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro,z
      - ../monitoring/alerts.yml:/etc/prometheus/alerts.yml:ro,z
      - prometheus:/prometheus
    # This also makes `up --detach` wait until the cluster has formed.
    depends_on:
      setup: {condition: service_completed_successfully}

  grafana:
    <<: *restricted
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/overview.json
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]
    tmpfs: ["/tmp:mode=1777,size=256m"]
    volumes:
      - ./grafana/datasource.yml:/etc/grafana/provisioning/datasources/longshore.yml:ro,z
      - ./grafana/dashboards.yml:/etc/grafana/provisioning/dashboards/longshore.yml:ro,z
      - ../monitoring/dashboards:/etc/grafana/dashboards:ro,z
      - grafana:/var/lib/grafana
    depends_on: [prometheus]

volumes:
  bootstrap:
  paris:
  virginia:
  tokyo:
  prometheus:
  grafana:
