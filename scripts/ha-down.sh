#!/usr/bin/env bash
# Stops what ha.sh started and removes it: containers, namespaces, data.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/common.sh
. tests/testbed/testbed.sh

require_root
testbed down
echo "The masters and agents of 'make ha' are gone, data included."
