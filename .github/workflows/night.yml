# The slow tests, and the check of the dependencies against the advisories of RustSec.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
    - cron: "17 6 * * 0"
  workflow_dispatch:
    inputs:
      set:
        description: The jobs of .ci/night
        type: choice
        options: [nightly, release]

permissions:
  contents: read

jobs:
  jobs:
    uses: ./.github/workflows/jobs.yml
    with:
      set: ${{ inputs.set || (github.event.schedule == '17 6 * * 0' && 'release' || 'nightly') }}

  deny:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v6
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories bans licenses sources
