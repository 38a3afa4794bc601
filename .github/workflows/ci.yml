name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
    inputs:
      all:
        description: Run every test, as before a release
        type: boolean

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ inputs.all && 300 || 90 }}
    container:
      # The tests compare with this release's etcd 3.4.
      image: debian:12
      # They mount disks, create network namespaces, and need orphans to be reaped.
      options: --privileged --init --volume /dev:/dev
    steps:
      - name: Install what the next two steps need
        run: |
          apt-get update
          apt-get install -y --no-install-recommends ca-certificates git
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests of upgrades run earlier releases
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run ${{ inputs.all && '--all' || '' }}
