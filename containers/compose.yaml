# A primary, a replica and three sentinels. Build the image, then run in this directory:
#   docker compose up -d
#
# No password is set: every container on this network has full access, and so does the host through
# the two published ports. The sentinels report nodes by service name, so their clients must be on
# this network too.

x-ringfort: &ringfort
  image: ringfort
  pull_policy: never
  security_opt:
    - no-new-privileges
    # Optional: allows io_uring, which Docker's default profile blocks. It uses less CPU than epoll.
    # - seccomp=./seccomp.json
  cap_drop: [ALL]
  read_only: true
  restart: unless-stopped
  # Allow time to save on shutdown.
  stop_grace_period: 5m
  # Write the configuration only once: it records failovers, which a restart must not undo.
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
