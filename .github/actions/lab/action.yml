name: Prepare the lab
description: Installs what the tests need in the container golang:1.27-bookworm.

runs:
  using: composite
  steps:
    - name: Install Debian's packages
      shell: bash
      run: |
        apt-get update
        apt-get install -y --no-install-recommends iproute2 systemd dbus xz-utils bzip2 zstd
        git config --global --add safe.directory "$GITHUB_WORKSPACE"

    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-version: 2.3.2-0
        init-shell: none

    # The draft's test vectors are not ours to distribute.
    - name: Fetch the test vectors of the CPace draft
      if: env.CPACE_REF != ''
      shell: bash
      run: |
        curl -fsSL -o /tmp/cpace.json "https://raw.githubusercontent.com/cfrg/draft-irtf-cfrg-cpace/$CPACE_REF/testvectors.json"
        echo OVERWEAVE_CPACE_VECTORS=/tmp/cpace.json >> "$GITHUB_ENV"
