# The commands of the README. Everything they do is in scripts/, one file each.
.PHONY: up down ha ha-down clean-data build test cargo-install test-cargo-install lint setup images package

# Where a cluster lives; override with `make up DATA_DIR=…`.
DATA_DIR ?= /var/lib/xebec
# Build output outside the clone, so that a new clone does not compile RocksDB again.
CARGO_TARGET_DIR ?= $(HOME)/.cache/xebec/target
# RocksDB is compiled once into this folder and linked from there.
XEBEC_ROCKSDB_CACHE ?= $(HOME)/.cache/xebec/rocksdb
export DATA_DIR CARGO_TARGET_DIR XEBEC_ROCKSDB_CACHE
# `release` is what is shipped, `quick` is built sooner; override with `make up PROFILE=release`.
PROFILE = release
up ha: export PROFILE = quick

up: build images
	@scripts/up.sh

down:
	@scripts/down.sh

ha: build images
	@scripts/ha.sh

ha-down:
	@scripts/ha-down.sh

clean-data: down
	@scripts/clean-data.sh

setup:
	@scripts/setup.sh

build: setup
	@echo "==> Building xebec, profile $(PROFILE)"
	@cargo build --profile $(PROFILE) --locked --bin xebec

package: setup
	@packaging/package.sh

images:
	@scripts/build-example-image.sh "$(CARGO_TARGET_DIR)/xebec-example.tar"

test: setup images
	@scripts/test.sh

cargo-install: setup
	@scripts/build-by-cargo-install.sh

test-cargo-install: cargo-install images
	@cargo build --profile quick --workspace --bin xebec --test install
	@cargo test --profile quick --workspace --test install -- --ignored

lint: setup
	@scripts/lint.sh
