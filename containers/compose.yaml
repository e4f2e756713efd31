# A node, its replica and three sentinels. Build the Dockerfile, then in this folder: docker compose up -d
#
# There is no password: whoever is in this network may do everything, and so may this machine at the two published ports.
# Sentinels name nodes by their services, so clients that ask them belong in this network too.

x-ringfort: &ringfort
  image: ringfort
  pull_policy: never
  security_opt:
    # Docker's own profile forbids io_uring.
    - seccomp=./seccomp.json
    - no-new-privileges
  cap_drop: [ALL]
  read_only: true
  restart: unless-stopped
  # A node saves before it ends.
  stop_grace_period: 5m
  # The file is written once. After a failover it says who is the primary, which a restart must not undo.
  entrypoint:
    - sh
    - -c
    - |
      [ -s ringfort.conf ] || printf '%s\n' "$$FIRST_CONFIGURATION" > ringfort.conf
      exec ringfort ringfort.conf --protected-mode no "$$@"
    - sh

x-sentinel: &sentinel
  FIRST_CONFIGURATION: |
    sentinel resolve-hostnames yes
    sentinel announce-hostnames yes
    sentinel monitor main node 6379 2
    sentinel down-after-milliseconds main 5000

services:
  node:
    <<: *ringfort
    command: [--replica-announce-ip, node]
    environment:
      FIRST_CONFIGURATION: |
        appendonly yes
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["node:/data"]

  replica:
    <<: *ringfort
    depends_on: [node]
    command: [--replica-announce-ip, replica]
    environment:
      FIRST_CONFIGURATION: |
        appendonly yes
        replicaof node 6379
    ports: ["127.0.0.1:6380:6379"]
    volumes: ["replica:/data"]

  sentinel-1:
    <<: *ringfort
    depends_on: [node]
    command: [--sentinel]
    environment: *sentinel
    volumes: ["sentinel-1:/data"]

  sentinel-2:
    <<: *ringfort
    depends_on: [node]
    command: [--sentinel]
    environment: *sentinel
    volumes: ["sentinel-2:/data"]

  sentinel-3:
    <<: *ringfort
    depends_on: [node]
    command: [--sentinel]
    environment: *sentinel
    volumes: ["sentinel-3:/data"]

volumes:
  node:
  replica:
  sentinel-1:
  sentinel-2:
  sentinel-3:
