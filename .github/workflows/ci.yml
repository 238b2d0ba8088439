# The gate. The same command, .ci/run, reproduces it on any machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  # "go install" builds the daemon with the SDK at the commit that its go.mod names. This job moves that pin after
  # a merge, so pull requests do not have to. Its push starts no further run.
  pin:
    if: github.event_name == 'push'
    runs-on: ubuntu-24.04
    container: golang:1.26-bookworm
    timeout-minutes: 20
    concurrency: pin
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          ref: main
          fetch-depth: 0
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          make test-pin && exit
          git config user.name "github-actions[bot]"
          git config user.email "41898282+github-actions[bot]@users.noreply.github.com"
          make pin
          git commit -am "Pin the SDK"
          make test-pin
          git push

  gate:
    needs: pin
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The tests download Debian's packages, create namespaces and load eBPF programs. Docker's engines need
    # a /tmp that is not an overlay.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --shm-size=4g
      volumes: [/tmp]
    steps:
      - uses: actions/checkout@v4
        with:
          ref: ${{ github.event_name == 'push' && 'main' || '' }} # includes the commit of the job "pin"
          fetch-depth: 0 # the pinned commit and the released versions come from the history
          persist-credentials: false
      - uses: ./.github/actions/lab
        with:
          cache: gate
      - run: .ci/run
