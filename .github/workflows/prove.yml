# Proves Nube with KVM and with vendors' images. Start it by hand, under Actions.
name: Prove

on:
  workflow_dispatch:
    inputs:
      images:
        description: Names from `cloudctl image catalog`, separated by spaces
        default: debian-13 ubuntu-24.04 almalinux-9

permissions:
  contents: read

jobs:
  prove:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the runner has KVM
        run: test -c /dev/kvm
      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install
      - name: Build the programs
        run: cargo build --release --locked --bin cloudctl --bin cloud-controller --bin cloud-agent
      - name: Run the proof
        env:
          IMAGES: ${{ inputs.images }}
        run: |
          read -r -a images <<<"$IMAGES"
          sudo deploy/prove target/release report.txt "${images[@]}"
      - name: Make the report readable
        if: always()
        run: test ! -e report.txt || sudo chmod a+r report.txt
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: report
          path: report.txt
          if-no-files-found: ignore
