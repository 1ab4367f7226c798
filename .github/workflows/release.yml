# Turns a tag vVERSION into a draft release with its packages (docs/RELEASING.md). The packages are built on
# Debian 12, whose C library is the oldest that they need to run on.
name: Release

on:
  push:
    tags: ['v[0-9]*']

permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/tests.yml

  packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: scripts/release-notes "${GITHUB_REF_NAME#v}"
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends rpm
      - run: scripts/package --out packages
      - run: scripts/package --format rpm --addon native/shoal.node --out packages
      - if: matrix.runner == 'ubuntu-24.04'
        run: integrations/proxmox/build packages
      - name: Install the Debian package
        run: |
          apt-get install -y -qq ./packages/shoal_*.deb
          shoal version
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.runner }}
          path: packages
          if-no-files-found: error

  draft:
    needs: [tests, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          pattern: packages-*
          merge-multiple: true
          path: packages
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: packages/*
      - name: Create the draft
        run: |
          scripts/release-notes "${GITHUB_REF_NAME#v}" > notes.md
          (cd packages && sha256sum -- *.deb *.rpm > SHA256SUMS)
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md packages/*
        env:
          GH_TOKEN: ${{ github.token }}
