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
    if: github.event_name == 'push' && github.repository == 'overweave/overweave'
    runs-on: ubuntu-24.04
    container: golang:1.27-bookworm
    timeout-minutes: 20
    concurrency: pin
    permissions:
      contents: write
    outputs:
      commit: ${{ steps.pinned.outputs.commit }}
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
      - id: pinned
        run: echo "commit=$(git rev-parse HEAD)" >> "$GITHUB_OUTPUT"

  gate:
    needs: pin
    if: ${{ !cancelled() }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The tests download Debian's packages, create namespaces and load eBPF programs. Docker's engines need
    # a /tmp that is not an overlay.
    container:
      image: golang:1.27-bookworm
      options: --privileged --init --shm-size=4g
      volumes: [/tmp]
    steps:
      - uses: actions/checkout@v4
        with:
          ref: ${{ needs.pin.outputs.commit }} # if that job has not run, the commit of the event
          fetch-depth: 0 # the pinned commit and the released versions come from the history
          persist-credentials: false
      - uses: ./.github/actions/lab

      # Each tool's directory is named after its version, so an older cache is a safe start. However, the tools
      # leave out the libraries that the image has, so a cache belongs to one set of installed packages.
      - id: image
        run: echo "packages=$(dpkg-query --show --showformat '${Package}\n' | sha256sum | cut -c 1-16)" >> "$GITHUB_OUTPUT"
      - name: Keep kernels, tools and earlier releases
        uses: actions/cache@v4
        with:
          path: ~/.cache/overweave
          key: tools-${{ steps.image.outputs.packages }}-${{ hashFiles('internal/lab/toolbox/*', 'internal/lab/debian/*') }}
          restore-keys: tools-${{ steps.image.outputs.packages }}-

      - name: Keep Go's modules and compiled packages
        uses: actions/cache@v4
        with:
          path: |
            /go/pkg/mod
            ~/.cache/go-build
          key: go-${{ hashFiles('**/go.sum') }}
          restore-keys: go-

      - run: .ci/run
