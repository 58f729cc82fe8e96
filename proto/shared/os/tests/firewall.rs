//! The firewall check against the real tools. Each test runs in network and mount namespaces
//! of its own, between a namespace `guest` behind a link of Nube's and one named `outside`.

use std::process::{Command, Output};

use nube_os::firewall::{Firewall, UPLINK_PREFIX};
use nube_os::problem::{Effect, Problem};

const PORT: u16 = 7101;
/// Namespace and destination address.
type Way = (&'static str, &'static str);
const OUTBOUND: Way = ("guest", "198.51.100.2");
const INBOUND: Way = ("outside", "192.0.2.2");
const TO_HOST: Way = ("outside", "198.51.100.1");

/// ufw keeps its rules in `/etc/ufw`, so it gets a copy.
const PREPARE: &str = "
    mount -t tmpfs tmpfs /run
    if [ -d /etc/ufw ]; then cp -a /etc/ufw /run/ufw-copy; mount --bind /run/ufw-copy /etc/ufw; fi
    ip link set lo up
    echo 1 > /proc/sys/net/ipv4/ip_forward
    link() {
        ip netns add $1
        ip link add $2 type veth peer name eth0 netns $1
        ip address add $3.1/24 dev $2; ip link set $2 up
        ip -n $1 address add $3.2/24 dev eth0; ip -n $1 link set eth0 up
        ip -n $1 route add default via $3.1
    }
    link guest nl-1 192.0.2
    link outside wan 198.51.100";

fn try_shell(script: &str) -> Output {
    let mut command = Command::new("bash");
    command.args(["-ec", script]).env("LC_ALL", "C");
    command.output().expect("needs bash")
}

fn shell(script: &str) {
    let output = try_shell(script);
    assert!(output.status.success(), "{script}: {output:?}");
}

/// Nothing listens, so a refusal proves that packets went there and back.
fn passes((from, to): Way, seconds: u32) -> bool {
    let connect = format!("timeout {seconds} bash -c '</dev/tcp/{to}/{PORT}'");
    let output = try_shell(&format!("ip netns exec {from} {connect}"));
    String::from_utf8_lossy(&output.stderr).contains("Connection refused")
}

fn problems() -> Vec<Problem> {
    let firewall = Firewall::read().expect("the rules");
    let both = [
        firewall.forwarding(UPLINK_PREFIX),
        firewall.port("tcp", PORT),
    ];
    both.into_iter().flatten().collect()
}

fn assert_open() {
    assert_eq!(problems(), []);
    for way in [OUTBOUND, INBOUND, TO_HOST] {
        assert!(passes(way, 30), "{way:?} is closed");
    }
}

#[test]
#[ignore = "helper: runs in the namespaces that `check` makes"]
fn close_and_follow_the_advice() {
    let variable = |name| std::env::var(name).expect("started by `check`");
    let (closing, tool) = (variable("NUBE_CLOSING"), variable("NUBE_TOOL"));
    shell(PREPARE);
    assert_open();
    shell(&closing);
    for way in [OUTBOUND, INBOUND, TO_HOST] {
        assert!(!passes(way, 1), "{way:?} is open");
    }
    let found = problems();
    let effects: Vec<Effect> = found.iter().map(|problem| problem.effect).collect();
    assert_eq!(effects, [Effect::NoInternet, Effect::Degraded]);
    for command in found.iter().flat_map(|problem| &problem.commands) {
        assert_eq!(command.split(' ').next(), Some(tool.as_str()), "{command}");
        shell(command);
    }
    assert_open();
}

#[test]
#[ignore = "helper: runs in the namespaces that `run_helper` makes"]
fn close_ipv6_and_follow_the_advice() {
    let variable = |name| std::env::var(name).expect("started by `run_helper`");
    let (closing, tool) = (variable("NUBE_CLOSING"), variable("NUBE_TOOL"));
    shell(PREPARE);
    shell(&closing);
    shell("echo 1 > /proc/sys/net/ipv6/conf/all/forwarding");
    shell("ip address add fe80::1/64 dev nl-1; ip -6 route add default via fe80::2 dev wan");
    assert_eq!(problems(), []);
    shell("ip -6 route add 2001:db8::5 via fe80::2 dev nl-1");
    let found = problems();
    let effects: Vec<Effect> = found.iter().map(|problem| problem.effect).collect();
    assert_eq!(effects, [Effect::Degraded]);
    assert_eq!(found[0].commands.len(), 2);
    for command in &found[0].commands {
        assert_eq!(command.split(' ').next(), Some(tool.as_str()), "{command}");
        shell(command);
    }
    assert_eq!(problems(), []);
}

/// After the script `closing`, the advice must use `tool` and must work.
fn check(tool: &str, closing: &str) {
    run_helper("close_and_follow_the_advice", tool, closing);
}

fn run_helper(name: &str, tool: &str, closing: &str) {
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount"]);
    command.arg(std::env::current_exe().expect("this program"));
    command.args(["--ignored", "--exact", name]);
    command.env("NUBE_CLOSING", closing).env("NUBE_TOOL", tool);
    let output = command.output().expect("needs unshare");
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    assert!(
        text.contains("ok. 1 passed"),
        "needs root and {tool}: {text}"
    );
}

fn with_chains(body: &str) -> String {
    let chain = |hook| format!("chain {hook} {{ type filter hook {hook} priority 0; {body}; }};");
    format!(
        "nft 'table inet filter {{ {} {} }}'",
        chain("input"),
        chain("forward")
    )
}

#[test]
#[ignore = "tests/run"]
fn nftables_with_a_drop_policy() {
    check(
        "nft",
        &with_chains("policy drop; ct state established accept"),
    );
}

#[test]
#[ignore = "tests/run"]
fn nftables_with_a_final_drop_rule() {
    check("nft", &with_chains("tcp dport 22 accept; counter drop"));
}

#[test]
#[ignore = "CI"]
fn iptables_as_docker_leaves_it() {
    let closing = "
        iptables-nft -N DOCKER-USER; iptables-nft -A DOCKER-USER -j RETURN
        iptables-nft -A FORWARD -j DOCKER-USER
        iptables-nft -A FORWARD -i docker0 ! -o docker0 -j ACCEPT
        iptables-nft -P FORWARD DROP; iptables-nft -P INPUT DROP";
    check("iptables", closing);
}

#[test]
#[ignore = "CI"]
fn iptables_legacy() {
    let closing = "iptables-legacy -P FORWARD DROP; iptables-legacy -P INPUT DROP";
    check("iptables-legacy", closing);
}

#[test]
#[ignore = "CI"]
fn ufw() {
    check("ufw", "ufw logging off; ufw --force enable");
}

#[test]
#[ignore = "tests/run"]
fn dropped_ipv6_is_reported_only_where_public_ipv6_is_routed() {
    let helper = "close_ipv6_and_follow_the_advice";
    run_helper(
        helper,
        "nft",
        &with_chains("policy drop").replace("inet", "ip6"),
    );
    for tool in ["ip6tables", "ip6tables-legacy"] {
        run_helper(helper, tool, &format!("{tool} -P FORWARD DROP"));
    }
}
