# `just` lists these recipes. Each is one or two plain commands, which also work without just.

_default:
    @just --list --unsorted

# Runs the checks that must pass before a push. Changes no files.
check:
    cargo fmt --all --check
    cargo clippy --all-targets --locked -- -D warnings
    cargo clippy --test scenarios --test privileged --locked -- -D warnings
    RUSTDOCFLAGS="-D warnings" cargo doc --no-deps --locked
    cargo test --locked

# Applies all automatic fixes and updates the generated files.
fix:
    cargo clippy --fix --allow-dirty --allow-staged --all-targets
    cargo fmt --all
    UPDATE_GENERATED=1 cargo test --locked --test config --test telemetry
    grafana/generate.py
    deploy/kubernetes/generate.py

# Runs the tests of plain `cargo test`.
test *ARGS:
    cargo test --locked {{ARGS}}

# Tests faults, limits and bad input on real nodes.
scenarios *ARGS:
    cargo test --locked --test scenarios {{ARGS}}

# Tests network failures between real nodes, with namespaces and iptables: 3 minutes. Needs root.
partitions *ARGS:
    cargo test --locked --test privileged partitions:: -- --test-threads=1 --nocapture {{ARGS}}

# Measures the leader's speed while a follower catches up on 500,000 writes, or from an empty disk.
catch-up:
    cargo test --release --locked --test scenarios catch_up:: -- --ignored --nocapture

# Tests real nodes with power loss, kills, network cuts and bad disks. Needs root.
torture:
    cargo test --locked --test privileged torture:: -- --test-threads=1 --nocapture

# Checks the Python client and the examples.
python *ARGS:
    cargo build --locked
    scripts/test-python target/debug/bitacora {{ARGS}}

# Runs the checks that must pass before a merge into main. Takes at most 20 minutes.
ci:
    .ci/run

# Runs the nightly set, the set `release`, or some jobs (`--list` names them). Needs root.
nightly *JOBS:
    .ci/night {{JOBS}}

# Simulates clusters from new seeds, or one seed again with `seed=7`. All options: scripts/sim.
sim *ARGS:
    scripts/sim {{ARGS}}

# Plants classic bugs, one at a time, and checks that the tests find them: all, or the named ones.
planted-bugs *ARGS:
    scripts/planted-bugs {{ARGS}}

# Tests full and failing disks. Needs root, mkfs.ext4, mount and strace.
disk-full:
    cargo test --locked --test privileged disk_full:: -- --test-threads=1

# Fuzzes the parsers. Arguments: seconds per target, then target names. Needs a C++ compiler.
fuzz *ARGS:
    scripts/fuzz {{ARGS}}

# Starts a cluster on this machine. Ctrl-C stops it; the next `just up` resumes it.
up *ARGS:
    cargo run --release -- up {{ARGS}}

# Shows three nodes: the leader is cut off, another node dies, and no data is lost.
demo *ARGS:
    cargo run --release -- demo {{ARGS}}

# Measures a running cluster. Run `just up` in another terminal first.
bench *ARGS:
    cargo run --release -- bench {{ARGS}}

# Compares the speed with etcd, NATS JetStream and Redis on this machine: docs/reference/performance.md.
peers *ARGS:
    benches/peers/run {{ARGS}}

# Tests millions of keys, large values, idle connections, log readers, snapshots: ten minutes.
scale *ARGS:
    benches/scale/run {{ARGS}}

# Counts the instructions of common requests and compares them with the baseline, or `--update`s it.
instructions *ARGS:
    cargo build --release --locked
    benches/instructions/run {{ARGS}}

# Builds the files of a release in target/assets. tests/e2e/test_release.py tests them, as root.
dist:
    scripts/release/build

# Builds the source documentation and opens it in a browser.
doc:
    cargo doc --no-deps --open

# Checks advisories, licences, duplicates and sources of dependencies. Needs cargo-deny.
deny:
    cargo deny check

# Draws the pictures of the dashboards in docs/images from a new compose stack, and from the drill.
pictures:
    BITACORA_DRILL_PICTURES=docs/images/drill scripts/pytest -x tests/e2e/test_drill.py
    BITACORA_COMPOSE_PICTURES=docs/images scripts/pytest -x tests/e2e/test_compose.py -k first_use
