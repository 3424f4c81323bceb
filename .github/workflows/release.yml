# A tag such as v0.1.0 makes a draft of a release with all its files. A person looks at it and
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
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - name: The tag is the version in Cargo.toml
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Make the files
        run: .ci/dist
      - name: Install and use the files
        run: sudo .ci/dist-test
      - name: Attach the files to the release
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --draft target/assets/*
        env:
          GH_TOKEN: ${{ github.token }}
