name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The scripts use Debian's packages. The system tests create network namespaces and mounts, and
    # leave orphans for an init process to reap.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - run: scripts/test
      # The other phases need micromamba or a Docker engine, which this container lacks.
      - run: scripts/test-system rustdoc subjects processes docs production
