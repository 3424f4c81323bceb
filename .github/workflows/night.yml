# The slow tests, and the check of the dependencies against the advisories of RustSec.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  nightly:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.95-bookworm
      # The tests create network namespaces and loop devices, and start a Docker engine.
      options: --init --privileged
      volumes:
        - /dev:/dev
        - /var/lib/docker
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade test builds an earlier commit.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: bash .ci/night
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: nightly-logs
          path: target/night/*.log

  deny:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories bans licenses sources
