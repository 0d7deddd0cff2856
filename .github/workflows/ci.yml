name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      script:
        description: The script in .ci, run or long. Each name that it lists becomes a job
        type: string
        default: run

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}-${{ inputs.script }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  SCRIPT: ${{ inputs.script || 'run' }}

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          names=$(".ci/$SCRIPT" --list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "names=$names" >>"$GITHUB_OUTPUT"

  check:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        name: ${{ fromJSON(needs.list.outputs.names) }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.script == 'long' && 360 || 90 }}
    # The tests need root for network namespaces and TAP devices. The image provides Rust, and Debian 12 provides Python 3.11.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The long checks build earlier releases and clone the checkout.
          fetch-depth: ${{ inputs.script == 'long' && '0' || '1' }}
      - name: Install Python
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends python3 python3-venv jq
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      # Keeps compiled dependencies. The two scripts build them with different settings, and one job of each saves for all.
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: ${{ env.SCRIPT }}
          save-if: ${{ github.ref == 'refs/heads/main' && matrix.name == (inputs.script == 'long' && 'clients' || 'rust') }}
      - run: '".ci/$SCRIPT" "$NAME"'
        env:
          NAME: ${{ matrix.name }}
