# Runs the long tier in parts, fresh seeds of the simulator, and the checks whose results change without a commit.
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
        # A tidy test checks that these parts cover all stages and all folders of test/e2e, except `manual`.
        only:
          - tidy,style,rust,unit,golden,binding
          - crash,search
          - e2e:e2e/cluster/,e2e:e2e/network/
          - e2e:e2e/crashes/,e2e:e2e/recovery/
          - e2e:e2e/disks/,e2e:e2e/integrity/,e2e:e2e/placement/
          - e2e:e2e/volumes/,e2e:e2e/iscsi/,e2e:e2e/shares/,e2e:e2e/sites/
          - e2e:e2e/console/,e2e:e2e/containers/,e2e:e2e/monitoring/,e2e:e2e/platforms/
          - e2e:e2e/crossings/
          - e2e:e2e/upgrades/
          - e2e:e2e/soak/
          - vm
    container:
      image: rust:1.95-bookworm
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
      - run: npm run test:long -- --only "$ONLY"
        env:
          ONLY: ${{ matrix.only }}

  seeds:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: rust:1.95-bookworm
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
    container: rust:1.95-bookworm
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

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: rust:1.95-bookworm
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
