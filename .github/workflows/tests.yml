# Runs `npm test`, and the checks that need the maintainers' tools. The tests install Debian packages, and
# use io_uring, namespaces and loop devices, so they run as root in a privileged container.
name: Tests

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: tests-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: test
      - run: .ci/run

  project:
    name: workflows, licences and links
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          micromamba: true
      - run: scripts/check-project
      - run: scripts/docs
