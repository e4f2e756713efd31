# For a tag such as v0.3.0, builds the static binaries, the Debian packages, the images and the chart,
# and attaches them with their checksums to a draft release.
name: Release

on:
  push:
    tags: ['v*']

permissions:
  contents: read

jobs:
  chart:
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag names the version in the source
        run: |
          version=${GITHUB_REF_NAME#v}
          grep --fixed-strings --line-regexp "version = \"$version\"" Cargo.toml
          grep --fixed-strings --line-regexp "version: $version" containers/chart/Chart.yaml
          grep --fixed-strings --line-regexp "appVersion: $version" containers/chart/Chart.yaml
      - uses: azure/setup-helm@v4
      - run: helm package containers/chart --destination assets
      - uses: actions/upload-artifact@v4
        with:
          name: chart
          path: assets/*

  package:
    needs: chart
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    # The same Debian as in the tests of the package, and the Makefile's PINNED_RUST.
    container: rust:1.95-bookworm
    env:
      DEBIAN_FRONTEND: noninteractive
    steps:
      - uses: actions/checkout@v4
      # The checkout belongs to the runner's user, and the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make package
      - uses: actions/upload-artifact@v4
        with:
          name: package-${{ matrix.runner }}
          path: |
            target/package/*.tar.gz
            target/package/*.deb

  image:
    needs: package
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: package-${{ matrix.runner }}
          path: target/package
      # The archive's binary replaces the Dockerfile's first stage, as in `make test-shipping`.
      - name: Build the image
        run: |
          version=${GITHUB_REF_NAME#v}
          mkdir -p target/stage/out assets
          tar --extract --file target/package/*.tar.gz --directory target/stage/out \
            --strip-components 2 --wildcards '*/bin/ringfort'
          docker build --build-context build=target/stage --file containers/Dockerfile --tag "ringfort:$version" .
          docker run --rm "ringfort:$version" --version | grep --fixed-strings "ringfort_version=$version"
          docker save --output "assets/ringfort-$version-image-$(uname -m).tar" "ringfort:$version"
          gzip assets/*.tar
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.runner }}
          path: assets/*

  release:
    needs: image
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: assets
          merge-multiple: true
      - name: Compute the checksums
        working-directory: assets
        run: sha256sum ringfort* > SHA256SUMS
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" assets/* --draft --verify-tag \
            --title "Ringfort ${GITHUB_REF_NAME#v}" --notes 'CHANGELOG.md has the changes and the upgrade steps.'
