# The project's tasks. People and CI use the same targets; `make help` lists them.

CARGO ?= cargo
PORT ?= 6379
ARGS ?=
# The directory of the one crate that `make unit` tests. `node` means the integration tests.
CRATE ?=
# Any value gives `make unit` the numbers of seeds and cases in the tests' source, and repeats a
# share of the integration tests on epoll.
FULL ?=
# The extent of `make fuzz`: the cases of each property test, and the seeds of each comparison with
# Redis.
CASES ?= 20000
SEEDS ?= 100
# The seed of the one simulation that `make sim` traces. If empty, it runs SEEDS simulations.
SEED ?=
# The Cargo profile of the simulations. `simulation` needs a build of its own, but runs faster.
# Only the command line sets it, because other programs export a variable of this name.
PROFILE = test
PRIMARIES ?= 500
# The seconds that `make soak` runs. Its SEED is the current time unless one is given.
DURATION ?= 3600
# The fuzz target that `make fuzz-parsers` runs, and for how long.
TARGET ?= resp
SECONDS ?= 180
# The searches of `make model`: quick, all, or names from {replication,cluster}/model/searches.txt.
SEARCHES ?= quick
# The revision from which `make test-upgrade` upgrades: the last release with new formats.
PREVIOUS ?= 7e5c3f1
# The package of `make compare WHAT=specification`.
SPECIFICATION = redis-benchmarks-specification==0.3.47
# The Rust of the lints and releases, because each version has new warnings. If empty, the lints use the
# default toolchain. A rust-toolchain.toml would make every user download this version.
PINNED_RUST = 1.95
OLDEST_RUST = $(shell sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
LINT_CARGO = $(if $(PINNED_RUST),scripts/with-rust $(PINNED_RUST) cargo,$(CARGO))

# Cargo's target directory, which its environment and configuration can change.
TARGET_DIRECTORY = $(shell $(CARGO) metadata --no-deps --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')

# Tools that Debian does not package are installed here.
export PATH := $(PATH):$(CURDIR)/.tools/bin

# Most integration tests wait for other processes, so more of them run at once than there are CPUs.
export NEXTEST_TEST_THREADS ?= $(shell echo $$((2 * $$(nproc))))
# The extent of `make unit` without FULL. The environment can override both numbers.
SHORT = RINGFORT_SHORT=1 SEEDS=$${SEEDS:-16} PROPTEST_CASES=$${PROPTEST_CASES:-24}
# The searches of `make test`: the protocol with each kind of fault, and a flaw for each property.
SHORT_SEARCHES = crash_and_wipe grow_and_crash installs commit_alone read_uncommitted keep_own_log_order \
	leases_and_outage overwrite_holder handover_failovers delete_on_old_claim claim_copy_on_timer
# Each model gets its own names from SEARCHES. The replication model also reports unknown ones.
CLUSTER_NAMES = $(shell grep -o '^[a-z_]\+' cluster/model/searches.txt)
CLUSTER_SEARCHES = $(filter quick large all $(CLUSTER_NAMES),$(or $(SEARCHES),quick))
REPLICATION_SEARCHES = $(filter-out $(CLUSTER_NAMES),$(or $(SEARCHES),quick))

# Cargo unifies features over the selected packages. Selecting them all lets targets share their builds.
INTEGRATION = --workspace --test node
CRATE_NAME = $(or $(shell sed -n '2s/^name = "\(.*\)"/\1/p' $(CRATE)/Cargo.toml),$(error CRATE=$(CRATE) is not the directory of a crate))
TESTS = $(if $(CRATE),$(if $(filter node node/tests,$(CRATE:/=)),$(INTEGRATION),--package $(CRATE_NAME) --tests),--workspace --tests)
NEXTEST = $(CARGO) nextest run
SIMULATE = SEED=$(SEED) SEEDS=$(SEEDS) $(CARGO) test --profile $(PROFILE)
AS_ROOT = $(if $(filter 0,$(shell id -u)),,--config 'target."cfg(all())".runner = "sudo --preserve-env"')

# Cargo uses all CPUs already.
.NOTPARALLEL:
.DEFAULT_GOAL := help
.PHONY: help run cluster build dist package test test-full tools lint lint-rust unit debug-binary audit test-oldest-rust test-install test-aarch64 test-chart test-shipping test-tier test-upgrade test-valkey loom model sim sim-fleets \
	sim-sentinels sim-large sim-node sim-replication sim-cluster-nodes sim-handover sim-busy sim-slot-moves sim-tier sim-sentinel-nodes sim-synchronous soak sanitize fuzz fuzz-parsers manual bench compare compare-search compare-search-text \
	instructions contention flamegraph clean

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' Makefile

run: ## build and start a node on PORT (6379); ARGS='--option value'
	$(CARGO) run --release -p ringfort-node --bin ringfort -- --port $(PORT) $(ARGS)

cluster: build ## build and start a cluster of six nodes on PORT (7001) and up, until Ctrl-C
	command -v redis-cli >/dev/null || scripts/install-packages redis-tools
	RINGFORT="$${RINGFORT:-$(TARGET_DIRECTORY)/release/ringfort}" scripts/cluster $(if $(filter command line,$(origin PORT)),$(PORT),7001)

build: ## build the optimised binary, target/release/ringfort
	$(CARGO) build --release -p ringfort-node

dist: ## build the binary of packages and benchmarks, with link-time optimisation: target/dist/ringfort
	$(CARGO) build --profile dist -p ringfort-node

package: ## build a static binary as an archive and a .deb, in target/package
	CARGO="$(CARGO)" packaging/build "$(TARGET_DIRECTORY)"

test: SEARCHES = $(SHORT_SEARCHES)
test: tools lint unit test-chart model ## install missing tools, then run the lints and a short form of every kind of test

# Other systems, toolchains and architectures come last, because they fail least often.
test-full: FULL = yes
test-full: SEARCHES = all
test-full: tools lint unit test-tier test-chart model test-valkey test-shipping test-upgrade test-install test-oldest-rust test-aarch64 ## the same with all seeds and searches, epoll, aarch64, fresh systems, the packages, upgrades and Valkey's suite

tools: ## install the tests' dependencies: Redis, client libraries, other projects' test suites
	scripts/install-test-tools
	scripts/fetch-test-suites

lint: LINTED_PYTHON = scripts/dashboard_picture.py scripts/slowest_tests.py perf/search commands/type-tests node/tests/valkey node/tests/python/procedures.py node/tests/python/sentinel_client.py node/tests/python/redisvl_example.py packaging/tests/test_kubernetes.py packaging/tests/test_version.py \
	$(addprefix packaging/tests/,control_plane.py image.py kubelet.py release.py test_chart.py test_helm*.py)
lint: lint-rust ## check the formatting, and run clippy, ShellCheck, Ruff and mypy with warnings denied
	shellcheck replication/model/check perf/durability-instructions.sh perf/contention/run
	shellcheck packaging/tests/fresh-install scripts/with-rust scripts/unoptimised-tests
	shellcheck --external-sources --source-path=SCRIPTDIR containers/chart/scripts/*.sh
	ruff check --quiet --no-cache $(LINTED_PYTHON)
	ruff format --quiet --no-cache --check --line-length 100 $(LINTED_PYTHON)
	mypy --strict --no-error-summary --cache-dir "$(TARGET_DIRECTORY)/mypy" node/tests/valkey scripts/dashboard_picture.py scripts/slowest_tests.py
	mypy --strict --no-error-summary --cache-dir "$(TARGET_DIRECTORY)/mypy" --ignore-missing-imports perf/search

lint-rust: ## run only rustfmt and clippy; PINNED_RUST= uses the default toolchain
	$(LINT_CARGO) fmt --all --check
	$(LINT_CARGO) clippy --workspace --all-targets -- -D warnings

# The benchmarks also run once, so that they keep working and their results are checked.
unit: export RUSTC_WRAPPER ?= $(CURDIR)/scripts/unoptimised-tests
unit: export RINGFORT_SKIP_LOG = $(TARGET_DIRECTORY)/tmp/skipped-tests
unit: ## run the unit, property, model and integration tests; CRATE=directory ARGS='filter' FULL=yes
	@rm -f "$$RINGFORT_SKIP_LOG"
	$(if $(filter --package,$(TESTS)),,$(CARGO) build $(TESTS) --bin ringfort)
	$(if $(FULL),,$(SHORT)) $(NEXTEST) $(TESTS) $(ARGS)
	$(if $(CRATE)$(ARGS)$(RINGFORT_IO_BACKEND),,$(if $(FULL),RINGFORT_IO_BACKEND=epoll $(NEXTEST) $(INTEGRATION) --profile epoll))
	$(if $(CRATE)$(ARGS)$(FULL),,RINGFORT_EAGER_TIER=1 $(SHORT) $(NEXTEST) $(INTEGRATION) --profile tier-share)
	$(if $(CRATE)$(ARGS),,$(CARGO) test --workspace --bench '*')
	$(if $(CRATE)$(ARGS),,$(CARGO) test --workspace --doc)
	$(if $(CRATE)$(ARGS),,/usr/bin/python3 -B -m unittest discover --start-directory node/tests/valkey)
	$(if $(CRATE)$(ARGS),,@scripts/slowest_tests.py target/nextest/default/junit.xml)
	@cat "$$RINGFORT_SKIP_LOG" 2>/dev/null || true

# The integration tests run this binary, but Cargo has no way to make them depend on it.
debug-binary:
	$(CARGO) build $(INTEGRATION) --bin ringfort

# The crates are internal, so their documentation includes private items and may link to them.
audit: ## check the API documentation, the dependencies and the GitHub workflow
	scripts/install-test-tools audit
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" $(LINT_CARGO) doc --workspace --no-deps --document-private-items
	$(CARGO) deny --all-features check bans licenses sources
	actionlint

test-tier: debug-binary ## run the integration tests on nodes whose tier takes every value at once; ARGS='filter'
	RINGFORT_EAGER_TIER=1 $(SHORT) $(NEXTEST) $(INTEGRATION) --profile tier $(ARGS)

test-oldest-rust: ## check that the binary compiles with the `rust-version` of Cargo.toml
	scripts/with-rust $(OLDEST_RUST) cargo check -p ringfort-node --target-dir "$(TARGET_DIRECTORY)/oldest-rust"

# Debian 12's own Rust is too old.
test-install: ## install the last commit as the README says, in a fresh Debian sid and a fresh Debian 12; needs root
	PATH=$$PATH:/usr/sbin command -v debootstrap >/dev/null || scripts/install-packages debootstrap
	packaging/tests/fresh-install sid
	packaging/tests/fresh-install bookworm "$$(rustc --print sysroot)"

# Apart from the clock and the profiler, all code that depends on the architecture is in `core` and
# `search/vectors`.
AARCH64 = --target aarch64-unknown-linux-gnu
test-aarch64: export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER = aarch64-linux-gnu-gcc
test-aarch64: export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER = qemu-aarch64 -L /usr/aarch64-linux-gnu
test-aarch64: ## cross-compile the binary for aarch64, and run the tests of `core` and the vector index under qemu
	scripts/install-test-tools aarch64
	$(CARGO) build $(AARCH64) -p ringfort-node
	$(SHORT) $(CARGO) test $(AARCH64) --tests $(addprefix -p ringfort-,core acl collections commands heap resp script store vectors)

test-chart: ## check the Helm chart's templates and schema; `make test-shipping` runs its pods
	/usr/bin/python3 -B -m unittest discover --start-directory packaging/tests --pattern test_chart.py

test-shipping: tools package debug-binary ## run the tests that need root: cgroups, the package, the containers, the chart; ARGS='-k name'
	scripts/install-test-tools shipping
	$(if $(ARGS),,$(NEXTEST) $(INTEGRATION) $(AS_ROOT) --run-ignored only)
	packaging/tests/run "$(TARGET_DIRECTORY)/package" $(ARGS)

# The previous release builds faster without its optimisation overrides.
test-upgrade: SOURCE = $(TARGET_DIRECTORY)/previous/$(shell git rev-parse --short $(PREVIOUS))
test-upgrade: tools debug-binary ## upgrade running clusters and a Sentinel group from the previous release; PREVIOUS=revision
	mkdir -p "$(SOURCE)"
	git archive --output "$(SOURCE).tar" $(PREVIOUS)
	tar --extract --file "$(SOURCE).tar" --directory "$(SOURCE)"
	sed -i '/^\[profile.dev.package\]/,$$d' "$(SOURCE)/Cargo.toml"
	$(CARGO) build --locked --manifest-path "$(SOURCE)/Cargo.toml" --target-dir "$(SOURCE)/target" --bin ringfort
	RINGFORT_PREVIOUS="$(SOURCE)/target/debug/ringfort" $(NEXTEST) $(INTEGRATION) project::upgrades

test-valkey: tools build ## run Valkey's test suite, and compare it with the known differences; ARGS='file'
	node/tests/valkey/run.py "$(TARGET_DIRECTORY)/release/ringfort" $(ARGS)

loom: ## run only the model-checked tests of shared memory (also part of `make unit`)
	$(CARGO) test -p ringfort-core -p ringfort-store -p ringfort-net -p ringfort-replication --lib model

model: ## model-check synchronous replication and the slot handover with Spin; SEARCHES=all adds the large ones
	command -v spin >/dev/null || scripts/install-packages spin
	$(if $(REPLICATION_SEARCHES),replication/model/check $(REPLICATION_SEARCHES))
	$(if $(CLUSTER_SEARCHES),cluster/model/check $(CLUSTER_SEARCHES))

sim: ## run SEEDS cluster simulations, or trace one with SEED=…
	$(SIMULATE) -p ringfort-cluster --lib a_thousand_clusters -- --nocapture

sim-fleets: ## the same with data: nodes fail while clients write and slots migrate
	$(SIMULATE) -p ringfort-cluster --lib confirmed_writes_survive -- --nocapture

sim-slot-moves: ## the same for migrations whose sources and targets crash together
	$(SIMULATE) -p ringfort-cluster --lib migrating_slots_keep -- --nocapture

sim-sentinels: ## the same for groups of sentinels
	$(SIMULATE) -p ringfort-cluster --lib a_thousand_sentinels -- --nocapture

sim-large: ## simulate 1,000 nodes that lose a third of their primaries (minutes, 6 GB); PRIMARIES=500
	PRIMARIES=$(PRIMARIES) $(CARGO) test --profile dist -p ringfort-cluster --lib a_thousand_nodes -- --ignored --nocapture --test-threads 1

sim-node: ## run SEEDS simulations of a whole node, or trace one with SEED=…
	$(SIMULATE) -p ringfort-simulator every_seed_passes -- --nocapture

sim-replication: ## the same for real primaries and replicas, with broken links, restarts and failing disks
	$(SIMULATE) -p ringfort-simulator every_replica_set_passes -- --nocapture

sim-cluster-nodes: ## the same for real nodes in cluster mode, with slot migrations and failovers
	$(SIMULATE) -p ringfort-simulator every_cluster_passes -- --nocapture

sim-handover: SEEDS = 984
sim-handover: ## the same for a migration between synchronous shards, with each failure at each step
	$(SIMULATE) -p ringfort-simulator every_handover_passes -- --nocapture

sim-busy: ## the same for failovers and migrations during which one node is busy
	$(SIMULATE) -p ringfort-simulator every_busy_fleet_passes -- --nocapture

sim-tier: ## the same for nodes, replica sets and clusters whose tier takes every value at once
	$(SIMULATE) -p ringfort-simulator with_a_tier -- --nocapture

sim-sentinel-nodes: ## the same for real nodes under a sentinel
	$(SIMULATE) -p ringfort-simulator every_watched_shard_passes -- --nocapture

sim-synchronous: ## the same for synchronous replication, in a cluster and under sentinels
	$(SIMULATE) -p ringfort-cluster --lib ::synchronous_shard -- --nocapture --test-threads 1

soak: debug-binary ## check synchronous replication with real processes under random faults; DURATION=3600 SEED=…
	RINGFORT_SOAK_SECONDS=$(DURATION) RINGFORT_SOAK_SEED=$(or $(SEED),$$(date +%s)) $(CARGO) test $(INTEGRATION) -- \
		durability::no_acknowledged_write --nocapture --test-threads 2

# Sanitizers are not yet stable, but the stable toolchain has their runtimes.
sanitize: ## race lock-free reads against a writer under AddressSanitizer
	RUSTC_BOOTSTRAP=1 CARGO_PROFILE_DEV_DEBUG=1 RUSTFLAGS=-Zsanitizer=address ROUNDS=$${ROUNDS:-20} $(CARGO) test -p ringfort-core --test point_reads \
		--features ringfort-heap/sanitize --target "$$(rustc --print host-tuple)" --target-dir "$(TARGET_DIRECTORY)/sanitize"

fuzz: tools debug-binary ## run the property tests with CASES cases and the comparisons with Redis with SEEDS seeds
	PROPTEST_CASES=$(CASES) $(CARGO) test --workspace --lib
	RINGFORT_SEEDS=$(SEEDS) $(CARGO) test $(INTEGRATION) -- differential:: dump_restore any_command

fuzz-parsers: ## fuzz one parser with cargo-fuzz (fuzz/README.md); TARGET=resp SECONDS=180
	scripts/install-test-tools fuzz
	CARGO_PROFILE_DEV_OPT_LEVEL=1 CARGO_PROFILE_DEV_DEBUG=1 $(CARGO) fuzz run --dev --sanitizer none --features libfuzzer \
		$(TARGET) -- -max_total_time=$(SECONDS) -rss_limit_mb=2048 -timeout=10 -max_len=4096

manual: ## regenerate the manual's tables of commands and directives
	RINGFORT_WRITE_MANUAL=1 $(CARGO) test -p ringfort-config the_manual_has

bench: ## run the criterion microbenchmarks; ARGS='filter'
	$(CARGO) bench --profile dist -p ringfort-bench -- $(ARGS)

compare: compare-$(or $(WHAT),basic) ## benchmark against Redis and Valkey; WHAT=basic, or a scenario below; ARGS='--quick'

compare-%: dist
	$(if $(filter limit,$*),$(CARGO) build --profile dist -p ringfort-net --example pong)
	$(if $(filter specification,$*),python3 -m pip install --quiet --no-deps --upgrade --target perf/out/python $(SPECIFICATION))
	$(if $(filter libraries,$*),npm ci --prefix perf/libraries --omit=optional --ignore-scripts --no-audit --no-fund)
	$(CARGO) run --profile dist -p ringfort-perf -- compare $* $(ARGS)

# These lines only list the scenarios in `make help`. They must not be .PHONY, or make skips the pattern rule.
compare-basic: ## WHAT=basic: GET and SET throughput, latency, memory per key
compare-limit: ## WHAT=limit: unpipelined GET and SET compared with a responder without parser or store
compare-memtier: ## WHAT=memtier: the mixes and latency of memtier_benchmark, also against memcached
compare-workers: ## WHAT=workers: throughput and CPU per request, from one worker to half the CPUs
compare-balancing: ## WHAT=balancing: one and two workers under light and uneven loads
compare-cache: ## WHAT=cache: hit rate, bytes per key, RSS under maxmemory
compare-tier: ## WHAT=tier: data larger than memory, compared with memcached and fio; ARGS='--only steady-state --steady-seconds 75'
compare-types: ## WHAT=types: collections and scripts
compare-commands: ## WHAT=commands: CPU per request across the whole command set
compare-specification: ## WHAT=specification: the memtier_benchmark workloads of Redis's benchmark specification
compare-libraries: ## WHAT=libraries: BullMQ, Bull, bee-queue and rate-limiter-flexible
compare-json: ## WHAT=json: JSON documents and Bloom filters; needs a peer with those modules
compare-stalls: ## WHAT=stalls: how long a long command delays other clients
compare-sync: ## WHAT=sync: full sync and live replicas
compare-aof: ## WHAT=aof: AOF writes, startup and rewrites
compare-cluster: ## WHAT=cluster: failover, cost of cluster mode, slot migration
compare-sentinel: ## WHAT=sentinel: failover and monitoring cost
compare-durability: ## WHAT=durability: the cost of synchronous replication
compare-proxy: ## WHAT=proxy: the proxy compared with nutcracker
compare-tls: ## WHAT=tls: GETs, handshakes and a full sync over TLS
compare-tracking: ## WHAT=tracking: client-side caching
compare-metrics: ## WHAT=metrics: command latency while metrics are scraped

# This scenario is in Python, because two of its peers are Python packages.
compare-search compare-search-text: SEARCH_CACHE ?= $(TARGET_DIRECTORY)/search
compare-search: dist ## WHAT=search: vector search compared with hnswlib, usearch and Redis's vector sets; text queries
	test -d /usr/share/wordnet || scripts/install-packages wordnet-base
	test -x "$(SEARCH_CACHE)/venv/bin/pip" || python3 -m venv "$(SEARCH_CACHE)/venv"
	"$(SEARCH_CACHE)/venv/bin/pip" install --quiet --requirement perf/search/requirements.txt
	"$(SEARCH_CACHE)/venv/bin/python" -B perf/search/compare.py --cache "$(SEARCH_CACHE)" --ringfort "$(TARGET_DIRECTORY)/dist/ringfort" $(ARGS)

compare-search-text: dist ## WHAT=search-text: only text queries, compared with tantivy; ARGS='--peer NAME=COMMAND --documents N'
	test -d /usr/share/wordnet || scripts/install-packages wordnet-base
	test -x "$(SEARCH_CACHE)/venv/bin/pip" || python3 -m venv "$(SEARCH_CACHE)/venv"
	"$(SEARCH_CACHE)/venv/bin/pip" install --quiet --constraint perf/search/requirements.txt tantivy
	"$(SEARCH_CACHE)/venv/bin/python" -B perf/search/compare_text.py --ringfort "$(TARGET_DIRECTORY)/dist/ringfort" $(ARGS)

instructions: build ## count the instructions of a GET under different ACL rules; ARGS='OTHER_BINARY'
	perf/instructions.sh target/release/ringfort $(ARGS)

contention: ## count instructions, cache line transfers and lock use on 2 and 48 workers; ARGS='workload …'
	scripts/install-test-tools contention
	CARGO="$(CARGO)" perf/contention/run "$(TARGET_DIRECTORY)/contention" $(ARGS)

# Frame pointers cost a register, so the profiler gets a separate build.
flamegraph: ## profile a node under load into perf/flamegraph-*.svg; ARGS='--verb set --pipeline 1'
	RUSTFLAGS="$(RUSTFLAGS) -C force-frame-pointers=yes" $(CARGO) build --profile dist -p ringfort-node --target-dir "$(TARGET_DIRECTORY)/flamegraph"
	$(CARGO) run --profile dist -p ringfort-perf -- flamegraph --ringfort "$(TARGET_DIRECTORY)/flamegraph/dist/ringfort" $(ARGS)

clean: ## remove the build output
	$(CARGO) clean
