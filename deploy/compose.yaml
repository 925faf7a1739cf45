# Three brokers and an example worker on one host. docs/broker-image.md explains how to scale and stop them.
#
#   mkdir -m 700 secrets
#   for name in password announce-key; do openssl rand -hex 32 >secrets/$name; chmod 644 secrets/$name; done
#   docker compose up --detach
#   docker compose run --rm worker flota send orders "4 apples"
#
# Compose mounts secret files with their owner and mode, so user 999 needs mode 644. The folder's mode keeps others out.
# Each broker keeps its data in a subdirectory slot-N of the volume `data`. A drained slot contains the file .drained.
name: flota

x-container: &container
  image: flota-broker
  # The image is built here, and is not published.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets: [password, announce-key]

services:
  # Brokers broadcast their addresses on the project's network, so they need no names or published ports.
  broker:
    <<: *container
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    deploy:
      replicas: 3
      resources:
        limits:
          # The server's maxmemory is half of this.
          memory: 1g
    environment:
      IMQ_REQUIREPASS_FILE: /run/secrets/password
      FLOTA_ANNOUNCE_KEY_FILE: /run/secrets/announce-key
      # Replicas share a named volume, so each locks a subdirectory of its own.
      FLOTA_DATA_SLOTS: "on"
      FLOTA_DRAIN_ON_STOP: 60s
    # The drain, 5 s for the announcer to exit, and time for the server to flush its file.
    stop_grace_period: 80s
    volumes:
      - data:/data
    healthcheck:
      test: [CMD, /usr/local/bin/entrypoint.sh, health]
      interval: 5s
      timeout: 5s
      start_period: 60s

  # Replace this with your own service, and keep its two variables.
  worker:
    <<: *container
    command: [flota, consume, orders, --group, shipping, --exec, 'echo "shipped $$(cat)"']
    environment:
      FLOTA_PASSWORD_FILE: /run/secrets/password
      FLOTA_ANNOUNCE_KEY_FILE: /run/secrets/announce-key
    depends_on:
      broker:
        condition: service_healthy
    # Longer than the default --handler-timeout of 25 s.
    stop_grace_period: 35s
    # The image's check is for brokers.
    healthcheck:
      disable: true

volumes:
  data:

secrets:
  password:
    file: secrets/password
  announce-key:
    file: secrets/announce-key
