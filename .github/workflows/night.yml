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
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@3c6349835b2b7b196a839186cb8b78e02f7b5f25 # v2.1.1
        with:
          command: check advisories bans licenses sources
