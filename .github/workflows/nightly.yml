name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      first-seed:
        description: Repeat the seeds of an earlier job, which printed this number
        type: string

permissions:
  contents: read

jobs:
  nightly:
    runs-on: ubuntu-24.04
    # GitHub ends a job after six hours, so the steps of .ci/nightly are divided among several.
    timeout-minutes: 355
    strategy:
      fail-fast: false
      matrix:
        steps:
          - tools java kafka broadcast timing stall
          - tools image kubernetes announcer http outbox bench readme
          - features combinations costs mutants loom memory
          - fuzz
          - sweep
          - seeds apps
          - release git-install platforms msrv deny
          - tools releases deploy python soak frameworks
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - if: contains(matrix.steps, 'memory')
        run: rustup toolchain install nightly --profile minimal --component miri,rust-src
      - run: .ci/nightly ${{ matrix.steps }}
        env:
          FLOTA_FIRST_SEED: ${{ inputs.first-seed }}

  pods:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The node needs Debian 12, the right to create namespaces, and a folder that is not itself on an overlay.
    container:
      image: rust:1-bookworm
      options: --privileged --init
      volumes:
        - /var/tmp
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # The builds of actions/setup-python need a newer C library than Debian 12 has.
      - run: |
          micromamba create --yes --prefix /opt/python --override-channels --channel conda-forge python=3.15
          echo /opt/python/bin >>"$GITHUB_PATH"
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/nightly pods
