# A tag such as v0.4.0 gets a release with the Debian package and its checksum.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
    runs-on: ubuntu-24.04
    # The package runs on the release of Debian that builds it, and on later ones.
    container: rust:1.95-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Install the build's packages
        run: |
          git config --global --add safe.directory "$PWD"
          deploy/install-packages build image
      - name: Check that the tag names the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build the package
        run: cargo xtask deb --out package
      - name: Write its checksum
        working-directory: package
        run: sha256sum nube_*.deb >SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: package
          path: package
          if-no-files-found: error

  publish:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: package
      - name: Attach them to the release
        run: |
          sha256sum --check SHA256SUMS
          gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1 ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md."
          gh release upload "$GITHUB_REF_NAME" nube_*.deb SHA256SUMS --clobber
