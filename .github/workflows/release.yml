# A tag such as v0.4.0 gets a release with the Debian package and its checksum. The manual's site and
# the apt repository follow it.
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
      - name: Check it against Debian's policy
        run: |
          apt-get install -qq --no-install-recommends lintian
          lintian --allow-root --fail-on error,warning package/nube_*.deb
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

  # It runs only once the owner has switched it on; see docs/reference/releases.md.
  site:
    if: vars.PUBLISH_SITE == 'true'
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    environment: github-pages
    permissions:
      contents: read
      pages: write
      id-token: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build the manual
        run: |
          "$CONDA/bin/conda" create --quiet --yes --prefix target/site-tools \
            --override-channels --channel conda-forge mdbook=0.5.2 lychee=0.23.0
          docs/build-site
      - name: Download the packages of the last five releases
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release list --limit 5 --exclude-drafts --exclude-pre-releases --json tagName --jq '.[].tagName' |
            while read -r tag; do
              gh release view "$tag" --json assets --jq '.assets[].name' | grep -q '[.]deb$' || continue
              gh release download "$tag" --dir "packages/$tag"
              (cd "packages/$tag" && sha256sum --check SHA256SUMS)
            done
      - name: Build the apt repository
        env:
          KEY: ${{ secrets.APT_SIGNING_KEY }}
          NUBE_APT_PASSPHRASE: ${{ secrets.APT_SIGNING_PASSPHRASE }}
        run: deploy/apt-repository <(printenv KEY) target/site/apt packages/*/nube_*.deb
      - uses: actions/upload-pages-artifact@v4
        with:
          path: target/site
      - uses: actions/deploy-pages@v4
