# Builds one npm tarball with the addons of six platforms, and tests it on each. The tarball is the artifact `package`;
# nothing is published.
name: Node package

on:
  push:
    tags: ["v*"]
  pull_request:
    paths: ["bindings/**", ".github/workflows/node.yml"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash
    working-directory: bindings/node

jobs:
  build:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix: &platforms
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        # Debian 10 has glibc 2.28, the oldest that Node 20 supports. Alpine has musl.
        image: ["node:20-buster", "node:20-alpine"]
        include:
          - runner: macos-15-intel
          - runner: macos-15
    steps:
      - &checkout
        uses: actions/checkout@v5
        with:
          persist-credentials: false
      - &node
        uses: actions/setup-node@v5
        with:
          node-version: 20
      - run: npm ci --ignore-scripts
      # Not a job container, because actions cannot run in Alpine on Arm.
      - if: runner.os == 'Linux'
        run: |
          docker run --rm --volume "$GITHUB_WORKSPACE:/flota" --workdir /flota/bindings/node ${{ matrix.image }} sh -ec '
            if command -v apk; then apk add build-base curl; fi
            curl --proto =https --fail --silent --show-error https://sh.rustup.rs | sh -s -- -y --profile minimal
            . ~/.cargo/env
            npm run build'
      - if: runner.os == 'macOS'
        run: |
          rustup toolchain install stable --profile minimal
          npm run build
        env:
          MACOSX_DEPLOYMENT_TARGET: "11.0"
      - uses: actions/upload-artifact@v4
        with:
          name: addon-${{ strategy.job-index }}
          path: bindings/node/addons/*.node

  assemble:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - *checkout
      - *node
      - uses: actions/download-artifact@v5
        with:
          pattern: addon-*
          merge-multiple: true
          path: bindings/node/addons
      # A plain `npm pack` would rebuild one addon against this runner's glibc.
      - run: |
          npm ci --ignore-scripts
          npm run build -- --no-addon
          npm pack --ignore-scripts
          tar --list --file flota-*.tgz package/addons/{linux-{x64,arm64}{,-musl},darwin-{x64,arm64}}.node
      - uses: actions/upload-artifact@v4
        with:
          name: package
          path: bindings/node/flota-*.tgz

  smoke:
    needs: assemble
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 10
    strategy:
      fail-fast: false
      matrix: *platforms
    steps:
      - *checkout
      - *node
      - uses: actions/download-artifact@v5
        with:
          name: package
          path: bindings/node
      - run: npm ci --ignore-scripts
      - if: runner.os == 'Linux'
        run: |
          docker run --rm --volume "$PWD:/flota" --workdir /flota ${{ matrix.image }} npm run smoke -- flota-*.tgz
      - if: runner.os == 'macOS'
        run: npm run smoke -- flota-*.tgz
