name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

env:
  SOURCE_COMMIT: ${{ github.sha }}

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: .ci/version "$GITHUB_REF_NAME"

  check:
    needs: version
    uses: ./.github/workflows/ci.yml

  archive:
    needs: version
    strategy:
      matrix:
        arch: [amd64, arm64]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    timeout-minutes: 90
    # The oldest supported Rust. The binary needs this image's C library, glibc 2.36, or a newer one.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Build the archive and run its demo
        run: |
          cargo build --release --locked --package featureops --features vendored-openssl
          archive=$(nodes/deploy/archive.sh "$PWD/target/release/featureops")
          cd "$(mktemp -d)"
          tar -xzf "$archive" --strip-components 1
          bin/featureops demo --headless --assert
      - uses: actions/upload-artifact@v4
        with:
          name: dist-archive-${{ matrix.arch }}
          path: target/dist/*.tar.gz*
          if-no-files-found: error

  image:
    needs: archive
    strategy:
      matrix:
        arch: [amd64, arm64]
    runs-on: ${{ matrix.arch == 'arm64' && 'ubuntu-24.04-arm' || 'ubuntu-24.04' }}
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: dist-archive-${{ matrix.arch }}
          path: target/dist
      - name: Build the image around the archive's binary
        run: |
          tar -xzf target/dist/*.tar.gz --strip-components 1 -C target/dist
          docker build --file nodes/deploy/Dockerfile --tag "featureops:$ARCH" --build-context binary=target/dist/bin \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
          docker run --rm "featureops:$ARCH" --version
          docker save --output "image-$ARCH.tar" "featureops:$ARCH"
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.arch }}
          path: image-*.tar
          if-no-files-found: error

  sdks:
    needs: version
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Build the wheel
        run: python -m pip wheel --no-deps --wheel-dir target/dist nodes/sdk/python
      - name: Build the npm package
        working-directory: nodes/sdk/typescript
        run: |
          npm install --no-audit
          npm pack --pack-destination "$GITHUB_WORKSPACE/target/dist"
      - uses: actions/upload-artifact@v4
        with:
          name: dist-sdks
          path: target/dist/*
          if-no-files-found: error

  publish:
    needs: [check, archive, image, sdks]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: image-*
          merge-multiple: true
      - uses: actions/download-artifact@v4
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist
      - name: Push the image
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "image-$arch.tar"
            docker tag "featureops:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
      - name: Draft the release
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes dist/*
