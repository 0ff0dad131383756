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

jobs:
  select:
    runs-on: ubuntu-latest
    outputs:
      long: ${{ steps.list.outputs.long }}
    steps:
      - uses: actions/checkout@v5
      - id: list
        run: echo "long=$(.ci/select --all | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  check:
    needs: select
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(github.event_name == 'schedule' && needs.select.outputs.long || '[""]') }}
    runs-on: ubuntu-latest
    # The steps need Debian, root, namespaces and loop devices.
    container:
      image: rust:bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # Earlier releases are built from their commits.
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install -y python3-venv && .ci/debian-packages
      - run: .ci/run ${{ matrix.step }}
