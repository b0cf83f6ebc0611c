name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  # On Ubuntu 22.04, so that the binary also runs there and on RHEL 9. The C++ library of Debian 12 needs glibc 2.36.
  build:
    strategy:
      matrix:
        include:
          - architecture: amd64
            runner: ubuntu-24.04
            files: dist/*
          # The chart, the compose file and the crate are the same for both.
          - architecture: arm64
            runner: ubuntu-24.04-arm
            files: |
              dist/*.deb
              dist/*.tar.gz
    runs-on: ${{ matrix.runner }}
    container: ubuntu:22.04
    steps:
      - name: Install Git and Rust
        run: |
          apt-get update && apt-get install --yes --no-install-recommends ca-certificates curl git
          curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs | sh -s -- -y --profile minimal --default-toolchain 1.100
          echo "$HOME/.cargo/bin" >>"$GITHUB_PATH"
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: scripts/package --output dist
      - name: Check that the glibc of RHEL 9 is new enough
        run: |
          objdump --dynamic-syms target/scripts/release/cfgserver >symbols
          if grep --extended-regexp 'GLIBC_2\.(3[5-9]|[4-9][0-9])|GLIBCXX_3\.4\.[3-9][0-9]' symbols; then exit 1; fi
      - run: scripts/packaging/release target/scripts/release/cfgserver "${GITHUB_REF_NAME#v}" "ghcr.io/${GITHUB_REPOSITORY,,}" dist
        shell: bash
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.architecture }}
          path: ${{ matrix.files }}

  # On Debian 12, because the Redis of Ubuntu 22.04 is older than cfgserver supports.
  fail-over:
    needs: build
    strategy:
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    container: debian:bookworm
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: dist-${{ matrix.architecture }}
          path: dist
      - run: apt-get update && apt-get install --yes ./dist/*.deb
      - run: scripts/quickstart --binary /usr/bin/cfgserver

  publish:
    needs: [test, fail-over]
    runs-on: ubuntu-latest
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
      - uses: docker/setup-qemu-action@v3
      - uses: docker/setup-buildx-action@v3
      - uses: actions/download-artifact@v4
        with:
          pattern: dist-*
          merge-multiple: true
          path: dist
      - name: Publish the image
        run: |
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
          # The image gets the released packages, so nothing is compiled under emulation.
          build() { docker buildx build --file scripts/packaging/Containerfile --build-context packages=dist "$@" .; }
          for architecture in amd64 arm64; do
            build --platform "linux/$architecture" --tag "trial:$architecture" --load
            docker run --rm --platform "linux/$architecture" "trial:$architecture" --version
          done
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          build --platform linux/amd64,linux/arm64 --tag "$image" --push
      - name: Publish the chart
        run: |
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push "dist/cfgserver-${GITHUB_REF_NAME#v}.tgz" "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
      - name: Publish the files
        run: |
          rm dist/SHA256SUMS
          (cd dist && sha256sum -- *) >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md." dist/* SHA256SUMS
