# shellcheck shell=bash disable=SC2154
# The suites of `tests/run`, which sources this file. Each aims at 40 minutes on two
# cores. A test joins one with `#[ignore = "suite NAME"]`.

kinds=(clouds guests)

stock_tests() {
    # Hosts without a network get a copy of these.
    images micro micro-container
    # An error of these tests names its step and has the host's logs, which a backtrace would bury.
    RUST_LIB_BACKTRACE=0 programs stock --suite "$suite"
}

# Runs the tests of the current suite, with `micro`, `micro-container` and these further images.
own_tests() {
    images micro micro-container "$@"
    programs "${kinds[@]}" --suite "$suite"
}

# Unoptimized services take a third of an emulated host's CPU while they are idle.
on_stock_hosts() {
    "$xtask" deb --out "$target/debian-release"
    NUBE_PACKAGE=$(printf '%s\n' "$target"/debian-release/nube_*.deb | sort -V | tail -n 1) \
        stock_tests
}

suite_clients() {
    tests/browser-tools
    tests/ec2-tools --all
    tests/billing/tools
    tests/billing/tools --focus
    # The validator says so too, but its output is shown only on failure.
    [ -n "${NUBE_PEPPOL_RULES:-}" ] || echo "Peppol's rules skipped: no NUBE_PEPPOL_RULES"
    own_tests
}
suite_customers() {
    tests/browser-tools
    tests/browser-tools --provider
    own_tests
}
suite_debian() { own_tests debian-12; }
suite_debian_clones() { own_tests debian-12; }
suite_debian_keys() { own_tests debian-12; }
suite_faults() {
    kinds+=(unit)
    own_tests
}
suite_foreign() { own_tests; }
suite_foreign_buses() { own_tests; }
suite_images() {
    kinds+=(unit)
    own_tests micro-ec2 debian-12
}
suite_modules() {
    tests/ec2-tools --all
    own_tests
}
suite_moves() {
    kinds+=(unit)
    own_tests
}
suite_partitions() { own_tests; }
suite_randomized() {
    tests/ec2-tools
    own_tests
}
suite_releases() {
    tests/api-tools
    own_tests
}
suite_screens() {
    tests/browser-tools
    tests/guest-tools
    own_tests rescue
}
suite_sleep() { own_tests; }
suite_storage() { own_tests; }
suite_together() { own_tests; }
suite_uplink() {
    tests/ec2-tools
    own_tests
}
suite_vms() { own_tests; }
suite_windows() {
    tests/guest-tools --all
    own_tests
}

suite_simulator() { "$xtask" sim --minutes 30; }
suite_mutants() { "$xtask" mutants --to 40; }
suite_mutants_isolation() {
    # The patched copy links to this directory.
    CARGO_TARGET_DIR=target tests/ec2-tools
    images micro micro-container
    "$xtask" mutants --from 40
}
suite_dependencies() {
    cargo install --quiet --locked --root "$target/cargo-deny" cargo-deny@0.19.0
    local checks=(bans licenses sources)
    if [ -n "${NUBE_ADVISORIES:-}" ]; then
        checks+=(advisories)
    else
        echo "not checked: advisories; NUBE_ADVISORIES=1 fetches their database"
    fi
    "$target/cargo-deny/bin/cargo-deny" check "${checks[@]}"
}

suite_quick_start() { tests/bare-root --cold; }
suite_installer() { tests/bare-root --installer; }

suite_kvm() {
    "$xtask" deb --profile test
    stock_tests
}
suite_stock_uplink() {
    "$xtask" deb --profile test
    stock_tests
}
suite_stock_sleep() {
    "$xtask" deb --profile test
    stock_tests
}
suite_stock_13() { on_stock_hosts; }
suite_stock_changes() { on_stock_hosts; }
suite_stock_cloud_image() { on_stock_hosts; }
suite_stock_cluster() { on_stock_hosts; }
suite_stock_debian() { on_stock_hosts; }
suite_stock_move_12() { on_stock_hosts; }
suite_stock_move_13() { on_stock_hosts; }
