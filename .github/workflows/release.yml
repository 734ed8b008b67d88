# A tag vVERSION becomes a draft release with the packages. A maintainer publishes it.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/gate.yml

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The installation test creates namespaces and mounts.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@de0fac2e4500dabe0009e67214ff5f5447ce83dd # v6.0.2
        with:
          persist-credentials: false
      - name: Check that the tag is the product's version
        run: 'grep --fixed-strings --line-regexp "pub const VERSION: &str = \"${GITHUB_REF_NAME#v}\";" protocol/src/release.rs'
      - name: Install the tools
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -qq
          apt-get install -qq --no-install-recommends binutils-aarch64-linux-gnu debhelper iproute2 libc6-arm64-cross \
            procps qemu-user socat systemd-standalone-sysusers
          rustup toolchain install
      - uses: mamba-org/setup-micromamba@f457c30a868e4760d3a6fcea5f25dc655b8edf39 # v3.2.1
        with:
          init-shell: none
          generate-run-shell: false
      - name: Install Python, Java, Maven and Node.js
        run: |
          .ci/toolchains --install /opt/toolchains
          echo /opt/toolchains/bin >> "$GITHUB_PATH"
      - run: deploy/packages.sh x86_64 aarch64
      - run: python3 -B tests/python/deploy/installation.py target/packages files debian archive container
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: packages
          path: target/packages
          if-no-files-found: error

  # The only job that may write runs no code of the repository or of its dependencies.
  draft:
    needs: [gate, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: packages
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum --check --strict SHA256SUMS
          gh release create "$GITHUB_REF_NAME" ./* --repo "$GITHUB_REPOSITORY" --draft --verify-tag \
            --title "Tidemark ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md."
