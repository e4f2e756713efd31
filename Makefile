# The verbs of this project; people and CI use the same ones. `make help` lists them.

CARGO ?= cargo
PORT ?= 6379
ARGS ?=
# How far `make fuzz` goes: cases of every property test that does not set its own number, and seeds of every
# comparison with Redis. `make test` runs the same tests with small bounds.
CASES ?= 20000
SEEDS ?= 100
# The cluster that `make sim` runs; without one, all of them, quietly.
SEED ?=
PRIMARIES ?= 500

# Where Cargo builds, which the environment and its configuration can change. Asked for when it is needed.
TARGET_DIRECTORY = $(shell $(CARGO) metadata --no-deps --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')

# One invocation builds through Cargo's own parallelism; make must not start verbs side by side.
.NOTPARALLEL:
.DEFAULT_GOAL := help
.PHONY: help run cluster build package test tools lint unit test-shipping loom sim sim-fleets sim-sentinels sim-large fuzz manual bench compare instructions flamegraph clean

help: ## list the verbs
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' Makefile

run: ## build and start a node on PORT (6379), with as many shards as pay; ARGS='--option value'
	$(CARGO) run --release -p ringfort-node --bin ringfort -- --port $(PORT) $(ARGS)

cluster: build ## build and start a cluster of six nodes on PORT (7001) and up, until Ctrl-C
	command -v redis-cli >/dev/null || scripts/install-packages redis-tools
	RINGFORT="$${RINGFORT:-$(TARGET_DIRECTORY)/release/ringfort}" scripts/cluster $(if $(filter command line,$(origin PORT)),$(PORT),7001)

build: ## optimised build of the node: target/release/ringfort
	$(CARGO) build --release -p ringfort-node

package: ## a static binary in an archive and in a .deb, under target/package
	CARGO="$(CARGO)" packaging/build "$(TARGET_DIRECTORY)"

test: tools lint unit test-shipping ## everything CI checks: tools, format, lints, tests

tools: ## install what the tests drive (Debian's redis-server, redis-tools, clients, job queues, suites of others)
	scripts/install-test-tools
	scripts/fetch-test-suites

lint: ## format check, and clippy with warnings as errors
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets -- -D warnings

# The benches run once each as tests too, so that they and the answers they check do not rot. Most integration tests
# wait for other processes, so more of them run at once than there are cores.
unit: ## all tests: unit, property, model, integration, benches once each
	RUST_TEST_THREADS=$${RUST_TEST_THREADS:-$$((2 * $$(nproc)))} $(CARGO) test --workspace --tests --benches --no-fail-fast

test-shipping: tools package ## the package under systemd in a fresh Debian, the containers in Podman; needs root; ARGS='-k name'
	packaging/tests/run "$(TARGET_DIRECTORY)/package" $(ARGS)

loom: ## only the model-checked tests: claims, looks, inboxes, the meeting of cores, the replication log (part of unit)
	$(CARGO) test -p ringfort-core -p ringfort-net -p ringfort-replication --lib model

sim: ## run SEEDS simulated clusters, or one and print what its nodes do; SEED=…
	SEED=$(SEED) SEEDS=$(SEEDS) $(CARGO) test -p ringfort-cluster --lib a_thousand_clusters -- --nocapture

sim-fleets: ## the same for clusters with data: nodes die while clients write and slots move; SEED=…
	SEED=$(SEED) SEEDS=$(SEEDS) $(CARGO) test -p ringfort-cluster --lib what_was_confirmed -- --nocapture

sim-sentinels: ## the same for simulated groups of sentinels; SEED=…
	SEED=$(SEED) SEEDS=$(SEEDS) $(CARGO) test -p ringfort-cluster --lib a_thousand_sentinels -- --nocapture

sim-large: ## simulate 1,000 nodes that lose a third of their primaries: minutes, 6 GB; PRIMARIES=500
	PRIMARIES=$(PRIMARIES) $(CARGO) test --release -p ringfort-cluster --lib a_thousand_nodes -- --ignored --nocapture --test-threads 1

fuzz: tools ## the property tests with CASES cases each, the comparisons with Redis with SEEDS seeds
	PROPTEST_CASES=$(CASES) $(CARGO) test --workspace --lib
	RINGFORT_SEEDS=$(SEEDS) $(CARGO) test -p ringfort-node --test node -- differential:: dump_restore any_command

manual: ## write the manual's tables anew, from the tables of commands and directives
	RINGFORT_WRITE_MANUAL=1 $(CARGO) test --workspace --bin ringfort the_manual_has

bench: ## criterion benches of the parts; ARGS='filter'
	$(CARGO) bench -p ringfort-bench -- $(ARGS)

compare: build ## benchmark against Redis and Valkey; WHAT=basic, or a scenario below; ARGS='--quick'
	$(CARGO) run --release -p ringfort-perf -- compare $(WHAT) $(ARGS)

compare-%: build
	$(CARGO) run --release -p ringfort-perf -- compare $* $(ARGS)

# These lines only list the scenarios in `make help`. They must not be .PHONY, or make skips the pattern rule.
compare-basic: ## WHAT=basic: GET and SET throughput, latency, memory per key
compare-workers: ## WHAT=workers: CPU per request on 1 to 16 workers
compare-cache: ## WHAT=cache: hit rate, bytes per key, RSS under maxmemory
compare-types: ## WHAT=types: collections and scripts
compare-sync: ## WHAT=sync: full sync and live replicas
compare-aof: ## WHAT=aof: AOF writes, startup and rewrites
compare-cluster: ## WHAT=cluster: failover, cost of cluster mode, slot migration
compare-sentinel: ## WHAT=sentinel: failover and monitoring cost
compare-proxy: ## WHAT=proxy: the proxy compared with nutcracker
compare-tls: ## WHAT=tls: GETs, handshakes and a full sync over TLS
compare-tracking: ## WHAT=tracking: client-side caching
compare-metrics: ## WHAT=metrics: command latency while metrics are scraped

instructions: build ## count the instructions of a GET under different ACL rules; ARGS='OTHER_BINARY'
	perf/instructions.sh target/release/ringfort $(ARGS)

# Frame pointers cost a register, so the profiler gets a separate build.
flamegraph: ## profile a node under load into perf/flamegraph-*.svg; ARGS='--verb set --pipeline 1'
	RUSTFLAGS="$(RUSTFLAGS) -C force-frame-pointers=yes" $(CARGO) build --release -p ringfort-node --target-dir "$(TARGET_DIRECTORY)/flamegraph"
	$(CARGO) run --release -p ringfort-perf -- flamegraph --ringfort "$(TARGET_DIRECTORY)/flamegraph/release/ringfort" $(ARGS)

clean: ## remove what was built
	$(CARGO) clean
