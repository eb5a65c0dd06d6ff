name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  off-linux:
    runs-on: ${{ matrix.system }}
    timeout-minutes: 15
    strategy:
      fail-fast: false
      matrix:
        system: [macos-latest, windows-latest]
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: python -m pip install --constraint constraints.txt ".[testing]"
      - run: python tests/portability/off_linux.py

  stage:
    name: ${{ matrix.stage }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        stage: [test-processes, commit-check, lint, test, dist-check, docs, test-thorough] # the Makefile's CI_STAGES
    container:
      image: python:3.15-bookworm # .ci/run installs Debian's packages, as root
      options: --privileged --init # tests make network namespaces, and orphans need a reaper
      env:
        PYTHON: /usr/local/bin/python3
        # The checkout belongs to the runner's user.
        GIT_CONFIG_COUNT: "1"
        GIT_CONFIG_KEY_0: safe.directory
        GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # tests run earlier releases from the history
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3 # for etcd, Helm and Kubernetes
      - run: .ci/run ${{ matrix.stage }}
