# Runs one set of .ci/night: builds once, and then runs the jobs as a matrix.
name: jobs

on:
  workflow_call:
    inputs:
      set:
        description: nightly or release
        type: string
        required: true

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: "0"
  CACHED_PATHS: |
    /usr/local/cargo/registry
    target/debug
    target/release

jobs:
  build:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      options: --init
    timeout-minutes: 60
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: ${{ env.CACHED_PATHS }}
          key: jobs-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}-${{ github.sha }}
          restore-keys: jobs-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}-
      - run: bash .ci/night --build
      - id: list
        shell: bash
        run: |
          names=$(bash .ci/night --list "$SET" | awk '{ print "\"" $1 "\"" }' | paste -sd,)
          echo "jobs=[$names]" >>"$GITHUB_OUTPUT"
        env:
          SET: ${{ inputs.set }}

  job:
    name: ${{ matrix.job }}
    needs: build
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.build.outputs.jobs) }}
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      # The tests create network namespaces and loop devices, and start a Docker engine.
      options: --init --privileged
      volumes:
        - /dev:/dev
        - /var/lib/docker
    # .ci/night ends a job that hangs earlier, and prints its log.
    timeout-minutes: 200
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
          # The upgrade test builds an earlier commit.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3
        with:
          init-shell: none
      - id: build
        uses: actions/cache/restore@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: ${{ env.CACHED_PATHS }}
          key: jobs-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml') }}-${{ github.sha }}
      # Cargo would build again for files that are newer than the build, which is of this commit.
      - if: steps.build.outputs.cache-hit == 'true'
        run: find . -path ./target -prune -o -exec touch --no-dereference --date=2000-01-01 {} +
      - run: bash .ci/night "$JOB"
        env:
          JOB: ${{ matrix.job }}
      # Also after a success: the logs have the seeds.
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6
        if: ${{ !cancelled() }}
        with:
          name: log-${{ matrix.job }}
          path: target/night/*.log
