# Builds the wheels of six platforms and the source distribution, and installs and tests each. They are in the artifact `dist`;
# nothing is published.
name: Python package

on:
  push:
    tags: ["v*"]
  pull_request:
    paths: ["bindings/**", ".github/workflows/python.yml"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash
    working-directory: bindings/python

env:
  MATURIN: maturin==1.17.3

jobs:
  linux:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        policy: [manylinux_2_28, musllinux_1_2]
        include:
          - { policy: manylinux_2_28, variant: slim }
          - { policy: musllinux_1_2, variant: alpine }
    steps:
      - &checkout
        uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Not a job container, because actions cannot run in Alpine on Arm.
      - run: |
          docker run --rm --volume "$GITHUB_WORKSPACE:/flota" --workdir /flota/bindings/python \
            "quay.io/pypa/${{ matrix.policy }}_$(uname -m)" sh -ec '
            curl --proto =https --fail --silent --show-error https://sh.rustup.rs | sh -s -- -y --profile minimal
            . ~/.cargo/env
            pipx run ${{ env.MATURIN }} build --release --compatibility ${{ matrix.policy }} --auditwheel repair --out dist'
      - run: |
          for version in 3.10 3.15; do
            docker run --rm --volume "$PWD:/flota" --workdir /flota "python:$version-${{ matrix.variant }}" \
              python scripts/smoke.py dist/*.whl
          done
      - &upload
        uses: actions/upload-artifact@v4
        with:
          name: ${{ github.job }}-${{ strategy.job-index }}
          path: bindings/python/dist
          if-no-files-found: error

  macos:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15-intel, macos-15]
    env:
      MACOSX_DEPLOYMENT_TARGET: "11.0"
    steps:
      - *checkout
      - &python
        uses: actions/setup-python@v6
        with:
          python-version: |
            3.10
            3.15
      - &tools
        run: |
          rustup toolchain install stable --profile minimal
          pip install "$MATURIN"
      - run: maturin build --release --out dist
      - run: for python in python3.10 python3.15; do "$python" scripts/smoke.py dist/*.whl; done
      - *upload

  sdist:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - *checkout
      - *python
      - *tools
      - run: maturin sdist --out dist
      - run: python scripts/smoke.py dist/*.tar.gz
      - *upload

  assemble:
    needs: [linux, macos, sdist]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/upload-artifact/merge@v4
        with:
          name: dist
          delete-merged: true
