# Builds a release for six platforms, and tests it on each. The result is the artifact `release`; nothing is published.
name: Release

on:
  push:
    tags: ["v*"]
  pull_request:
    paths: ["bindings/**", "release/**", ".github/workflows/release.yml"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  MACOSX_DEPLOYMENT_TARGET: "11.0"

jobs:
  part:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix: &platforms
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        builder: [manylinux_2_28, musllinux_1_2]
        include:
          - { builder: manylinux_2_28, image: slim }
          - { builder: musllinux_1_2, image: alpine }
          - runner: macos-15-intel
          - runner: macos-15
    steps:
      - &checkout
        uses: actions/checkout@v7
        with:
          persist-credentials: false
      # Not a job container, because actions cannot run in Alpine on Arm.
      - if: runner.os == 'Linux'
        run: |
          docker run --rm --volume "$PWD:/flota" --workdir /flota "quay.io/pypa/${{ matrix.builder }}_$(uname -m)" sh -ec '
            curl --proto =https --fail --silent --show-error https://sh.rustup.rs | sh -s -- -y --profile minimal
            export PATH=/root/.cargo/bin:/opt/python/cp315-cp315/bin:$PATH
            git config --global --add safe.directory /flota
            pip install --group bindings/python/pyproject.toml:release
            release/build --part target/part'
      - if: runner.os == 'macOS'
        uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - if: runner.os == 'macOS'
        run: |
          rustup toolchain install stable --profile minimal
          pip install --group bindings/python/pyproject.toml:release
          release/build --part target/part
      - uses: actions/upload-artifact@v7
        with:
          name: part-${{ strategy.job-index }}
          path: target/part
          if-no-files-found: error

  join:
    needs: part
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - *checkout
      - &node
        uses: actions/setup-node@v7
        with:
          node-version: 26
      - &python
        uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - uses: azure/setup-helm@v5
      - run: |
          rustup toolchain install stable --profile minimal --component clippy
          pip install --group bindings/python/pyproject.toml:release
          sudo apt-get update
          sudo apt-get install --yes fish zsh
      - uses: actions/download-artifact@v8
        with:
          pattern: part-*
          path: target/parts
      - run: release/build target/dist --join target/parts/*
      - run: release/test target/dist completions chart crates sdist
      - uses: actions/upload-artifact@v7
        with:
          name: untested
          path: target/dist

  test:
    needs: join
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix: *platforms
    steps:
      - *checkout
      - *node
      - *python
      - uses: actions/download-artifact@v8
        with:
          name: untested
          path: target/dist
      - if: runner.os == 'Linux'
        run: |
          test_in() { docker run --rm --init --volume "$PWD:/flota" --workdir /flota "$1" sh release/test target/dist "${@:2}"; }
          test_in node:26-${{ matrix.image }} archive npm registry
          test_in python:3.15-${{ matrix.image }} wheel
          # The builder has the oldest C library that the release supports.
          test_in "quay.io/pypa/${{ matrix.builder }}_$(uname -m)" archive
      - if: runner.os == 'macOS'
        run: release/test target/dist archive npm registry wheel

  # Only a release that has passed everywhere gets the name `release`.
  accept:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/upload-artifact/merge@v7
        with:
          name: release
          pattern: untested
          delete-merged: true
