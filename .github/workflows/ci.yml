name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # As root, .ci/run installs Redis, Chromium and Prometheus with Debian's apt.
    container:
      image: python:3.14-bookworm
      options: --init --shm-size 2g
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: .ci/run

  # The slow tests that .ci/run leaves out run beside it.
  deferred:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: python:3.14-bookworm
      options: --init --shm-size 2g
    env:
      CI: "true"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: apt-get -qq update && apt-get -qq install -y --no-install-recommends redis-server chromium prometheus
      - run: make test-deferred

  # The README's two commands, as an ordinary user. `make test` comes first, so that it has only its own packages.
  first-launch:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-15, ubuntu-24.04]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - run: make test
      - run: make demo
        if: ${{ !cancelled() }}
