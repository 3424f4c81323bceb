# A tag such as v0.1.0 creates a draft release with all its files. A person reviews it and
# publishes it. Nothing is sent to PyPI, npm or a registry of images.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  release:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v6
      - name: The tag is the version in Cargo.toml
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build the files
        run: scripts/release/build
      - name: Install and use the files
        run: sudo scripts/pytest tests/e2e/test_release.py
      - name: Attach the files to the release
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --draft target/assets/*
        env:
          GH_TOKEN: ${{ github.token }}
