# Runs the long tests at their full size, in parts, as well as fresh seeds of the simulators and the checks
# whose results change without a commit.
name: Nightly

on:
  schedule:
    - cron: '17 2 * * *'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        # The runner divides the tests, so a new test needs no entry here.
        part: [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --volume /dev:/dev
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade tests build earlier releases.
          fetch-depth: 0
      - uses: ./.github/actions/setup
        with:
          cache: long
          micromamba: true
      - run: npm run test:long -- --part "$PART"
        env:
          PART: ${{ matrix.part }}/${{ strategy.job-total }}
      - if: ${{ failure() }}
        uses: actions/upload-artifact@v4
        with:
          name: long-tests-${{ matrix.part }}
          path: .cache/long-tests
          include-hidden-files: true

  seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: rust:1.100-bookworm
    strategy:
      fail-fast: false
      matrix:
        part: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: simulator
      - name: Run seeds that no earlier night has run
        run: |
          first=$((100000000 + GITHUB_RUN_NUMBER * 100000 + PART * 10000))
          scripts/sim --with all --seeds "$first..$((first + 10000))" --for 30m --keep-going
        env:
          PART: ${{ matrix.part }}

  control-seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: rust:1.100-bookworm
    strategy:
      fail-fast: false
      matrix:
        # See docs/internals/control-simulator.md. With daily schedules, 100 rounds are about half a year.
        rounds: [12, 100]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: long
      - run: scripts/build --checked
      - name: Run seeds that no earlier night has run
        run: |
          first=$((100000000 + GITHUB_RUN_NUMBER * 100000))
          scripts/control-sim --rounds "$ROUNDS" --seeds "$first..$((first + 99999))" --for 3600 --keep-going
        env:
          ROUNDS: ${{ matrix.rounds }}

  gossip-seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: long
      - run: scripts/gossip-sim --for 20m

  advisories:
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
      - run: scripts/with-tool cargo-deny --manifest-path native/Cargo.toml --locked check advisories
      - if: ${{ !cancelled() }}
        run: npm audit --omit=dev
