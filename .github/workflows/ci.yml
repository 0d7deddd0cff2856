name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      long:
        description: A check of .ci/long to run instead of .ci/run
        type: string
        default: ""

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}-${{ inputs.long }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.long && 360 || 120 }}
    # The tests need root for network namespaces and TAP devices. The image provides Rust, and Debian 12 provides Python 3.11.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The long checks build earlier releases and clone the checkout.
          fetch-depth: ${{ inputs.long && '0' || '1' }}
      - name: Install Python
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends python3 python3-venv jq
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      # Keeps compiled dependencies. The two scripts build them with different settings, and one long check saves for all.
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: ${{ inputs.long && 'long' || 'run' }}
          save-if: ${{ github.ref == 'refs/heads/main' && (!inputs.long || inputs.long == 'clients') }}
      - if: ${{ !inputs.long }}
        run: .ci/run
      - if: ${{ inputs.long }}
        run: .ci/long "$CHECK"
        env:
          CHECK: ${{ inputs.long }}
