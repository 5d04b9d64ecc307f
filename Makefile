# The commands of the README. Everything they do is in scripts/, one file each.
.PHONY: up down ha ha-down clean-data build testbed check test test-all test-gate test-long failover test-cargo-install coverage check-costs lint lint-gate setup kubectl images package release root
SHELL = /bin/bash
# Prerequisites run in their order: `setup` installs what the later ones need.
.NOTPARALLEL:

# sudo forgets the caller's PATH, and with it a Rust toolchain in the caller's home.
CALLER_HOME := $(if $(SUDO_USER),$(shell getent passwd $(SUDO_USER) | cut -d: -f6))
ifneq ($(and $(CALLER_HOME),$(wildcard $(CALLER_HOME)/.cargo/bin/cargo)),)
export PATH := $(CALLER_HOME)/.cargo/bin:$(PATH)
export RUSTUP_HOME ?= $(CALLER_HOME)/.rustup
endif

# Where a cluster lives; override with `make up DATA_DIR=…`.
DATA_DIR ?= /var/lib/xebec
# Build output outside the clone, so that a new clone does not compile RocksDB again.
CARGO_TARGET_DIR ?= $(HOME)/.cache/xebec/target
# RocksDB is compiled once into this folder and linked from there.
XEBEC_ROCKSDB_CACHE ?= $(HOME)/.cache/xebec/rocksdb
export DATA_DIR CARGO_TARGET_DIR XEBEC_ROCKSDB_CACHE
# `release` is what is shipped, `perf` is for measuring, `quick` is built soonest; override with `make up PROFILE=release`.
PROFILE = release
up ha: export PROFILE = quick
# With any test among the targets, dependencies get the features that tests need, and `make test` does not compile them again.
TARGETS_quick = --workspace --test tidy

root:
	@[ "$$(id -u)" = 0 ] || { echo "error: this runs containers and needs root. Try: sudo make $(MAKECMDGOALS)" >&2; exit 1; }
	@echo "==> This installs missing packages, builds in $(HOME)/.cache/xebec, and runs nodes on this machine."
	@echo "    A node adds a bridge and firewall rules, and sets sysctls until the next reboot: docs/development/README.md#what-changes-on-the-machine"

up: root build kubectl images
	@scripts/up.sh

down:
	@scripts/down.sh

ha: root build testbed kubectl images
	@scripts/ha.sh

ha-down:
	@scripts/ha-down.sh

clean-data: down
	@scripts/clean-data.sh

setup:
	@scripts/setup.sh
	@scripts/invalidate-other-clone.sh

kubectl: setup
	@scripts/setup-kubectl.sh

build: setup
	@echo "==> Building xebec, profile $(PROFILE)"
	@cargo build --profile $(PROFILE) --locked --bin xebec $(TARGETS_$(PROFILE))

testbed: setup
	@cargo build --profile $(PROFILE) --locked --bin testbed $(or $(TARGETS_$(PROFILE)),--package testbed)

package: setup
	@packaging/package.sh

# All steps, or some: `make release STEPS="notes package"`.
release:
	@scripts/release.sh $(STEPS)

images:
	@scripts/build-example-image.sh "$(CARGO_TARGET_DIR)/xebec-example.tar"

# One crate's tests and lints, built incrementally: `make check CRATE=validation`. TESTS chooses tests by a part of their names.
check: setup
	@scripts/check.sh "$(CRATE)" $(TESTS)

test: root setup kubectl images
	@scripts/test-smoke.sh

test-all: root setup kubectl images
	@scripts/test.sh

# What the gate adds to `make test`.
test-gate: root setup kubectl images
	@scripts/test.sh --gate

# Kills the leader of three datastore members under load, and checks what their clients saw.
failover: setup
	@cargo build --profile quick --locked --bin xebec --bin chaos $(TARGETS_quick)
	@"$(CARGO_TARGET_DIR)/quick/chaos" failover --level store --runs 3

# All parts, or some: `make test-long PARTS="install load"`.
test-long: root setup kubectl images
	@scripts/test-long.sh $(PARTS)

test-cargo-install: PARTS = cargo-install
test-cargo-install: test-long

coverage: root setup kubectl
	@scripts/coverage.sh

# Compares two binaries before a release: `make check-costs RELEASED=old/xebec NEW=new/xebec`.
check-costs: setup
	@scripts/check-costs.sh "$(RELEASED)" "$(NEW)"

lint: setup
	@scripts/lint.sh

# The lints that the gate runs.
lint-gate: setup
	@scripts/lint.sh --gate
