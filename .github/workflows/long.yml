name: Long tests

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: python:3.14-bookworm
      options: --init --shm-size 2g
    env:
      CI: "true"
    strategy:
      fail-fast: false
      matrix:
        target: [test-long, test-rays, test-newest LONG=1]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: make ${{ matrix.target }}
