# A tag such as v0.1.0 creates a draft release with all its files. When a person publishes the draft,
# its image is pushed to the registry of this repository. Nothing is sent to PyPI or npm.
name: release

on:
  push:
    tags: ["v*"]
  release:
    types: [published]

permissions:
  contents: read

jobs:
  test:
    if: github.event_name == 'push'
    uses: ./.github/workflows/ci.yml

  slow-tests:
    if: github.event_name == 'push'
    strategy:
      matrix:
        set: [nightly, release]
    uses: ./.github/workflows/jobs.yml
    with:
      set: ${{ matrix.set }}

  draft:
    needs: [test, slow-tests]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    permissions:
      contents: write
      # For the provenance.
      attestations: write
      id-token: write
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - name: The tag is the version in Cargo.toml
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build the files
        run: scripts/release/build
      - name: Install and use the files
        # The test of the push needs Debian's packages. The job `dist` has run it.
        run: sudo scripts/pytest tests/e2e/test_release.py -k 'not pushed_image'
      - name: Attest where the files were built
        uses: actions/attest-build-provenance@977bb373ede98d70efdf65b84cb5f73e068dcc2a # v3
        with:
          subject-checksums: target/assets/SHA256SUMS
      - name: Attach the files to the release
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --draft target/assets/*
        env:
          GH_TOKEN: ${{ github.token }}

  image:
    if: github.event_name == 'release'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - name: Download the images that were tested
        run: |
          gh release download "$GITHUB_REF_NAME" --dir assets --pattern '*-image-*.tar' --pattern SHA256SUMS
          cd assets && sha256sum --check --ignore-missing SHA256SUMS
      - name: Push them
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          scripts/release/push assets "ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
