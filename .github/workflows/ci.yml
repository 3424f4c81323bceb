# The checks that a change must pass. A release calls this workflow too.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    # The scripts take their tools from Debian.
    container:
      image: rust:1.95-bookworm
      options: --init
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/prepare
      - uses: actions/cache@v5
        with:
          path: |
            /usr/local/cargo/registry
            target/debug
          key: ci-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml', '.ci/run') }}
      - run: bash .ci/run

  actionlint:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v6
      - uses: docker://rhysd/actionlint:1.7.7
