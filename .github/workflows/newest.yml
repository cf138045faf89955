name: Newest Ray

# CI makes only a short run on the newest Ray. The whole run follows changes to the pins or to code that imports Ray.
on:
  push:
    branches: [main]
    paths:
      - pyproject.toml
      - .ci/newest.txt
      - coe/serving/cluster/**
      - coe/deploy/**
      - coe/gateway/app.py
      - coe/serve.py
      - coe/members/servers/*.py
      - coe/serving/**
      - coe/utils/private_*.py
  pull_request:
    paths:
      - pyproject.toml
      - .ci/newest.txt
      - coe/serving/cluster/**
      - coe/deploy/**
      - coe/gateway/app.py
      - coe/serve.py
      - coe/members/servers/*.py
      - coe/serving/**
      - coe/utils/private_*.py

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: python:3.14-bookworm
      options: --init --shm-size 2g
    env:
      CI: "true"
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: make test-newest
