# Everything that the gate omits. Each job is one stage of "make nightly". The jobs have no caches, so they also
# show that a new machine can still fetch every tool, and they do not evict the caches of the gate.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # vulncheck is no stage, because its result changes whenever an advisory is published.
      - id: list
        run: echo "stages=$(make -s nightly-stages | jq -Rc 'split(" ") + ["vulncheck"]')" >> "$GITHUB_OUTPUT"

  stage:
    name: make ${{ matrix.stage }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: golang:1.27-bookworm
      options: --privileged --init --shm-size=4g
      volumes: [/tmp]
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    env:
      CPACE_REF: HEAD # the draft's repository changes, so the gate does not depend on it
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/lab
      - run: make nightly STAGES=${{ matrix.stage }}
