# The ordinary steps for each change, and each long step nightly. `.ci/run workflow` lints this file.
name: CI
on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
permissions:
  contents: read
env:
  CI_STRICT: "1" # A check that did not run fails its job.

jobs:
  select:
    runs-on: ubuntu-latest
    outputs:
      long: ${{ steps.list.outputs.long }}
    steps:
      - uses: actions/checkout@v5
      - id: list # The step kvm has its own job.
        run: echo "long=$(.ci/select --all | grep -vx kvm | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  check:
    needs: select
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(github.event_name == 'schedule' && needs.select.outputs.long || '[""]') }}
    runs-on: ubuntu-latest
    # The steps need Debian, root, namespaces and loop devices.
    container:
      image: rust:1.95.0-bookworm # Keep the same version in the job kvm.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # Earlier releases are built from their commits.
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install -y python3-venv && .ci/debian-packages
      - run: .ci/run ${{ matrix.step }}

  # Both kinds of virtual machine under the runner's own KVM. A fallback to the emulator fails.
  kvm:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    container:
      image: rust:1.95.0-bookworm
      options: --privileged --init --device /dev/kvm
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && .ci/debian-packages
      - run: .ci/run kvm
