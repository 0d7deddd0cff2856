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
    # The tests need root for network namespaces and TAP devices. The image provides Rust.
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
      - name: Install the system packages
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends libssl-dev pkg-config jq
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      # Keeps compiled dependencies. One job of each script saves them for all, and clippy's job saves its own.
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: ${{ matrix.name == 'clippy' && 'clippy' || env.SCRIPT }}
          # The folder `build.build-dir` of .cargo/config.toml, below the image's CARGO_HOME.
          cache-directories: /usr/local/cargo/build/featureops
          cache-targets: false
          save-if: ${{ github.ref == 'refs/heads/main' && (matrix.name == 'clippy' || matrix.name == (inputs.script == 'long' && 'clients' || 'rust')) }}
      - run: '".ci/$SCRIPT" "$NAME"'
        env:
          NAME: ${{ matrix.name }}
      - name: Keep the workspace's own crates out of the cache
        run: cargo clean --workspace --locked
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: logs-${{ env.SCRIPT }}-${{ matrix.name }}
          path: target/logs
          if-no-files-found: ignore
