//! `network-lab`: a Debian system for containers, with the programs of a course on networks.

use std::fs;

use anyhow::Result;
use nube_os::process;

use crate::{Build, archive, debian, manifest, publish, root, stamp, tools};

/// Kathará's images `base` and `frr` have these services, so its labs expect them.
const PACKAGES: &str = "busybox,dropbear-bin,openssh-client,openssh-sftp-server,frr,tcpdump,iproute2,\
    net-tools,bridge-utils,iputils-ping,iputils-arping,traceroute,ethtool,iptables,nftables,\
    conntrack,dnsmasq,isc-dhcp-client,radvd,keepalived,bind9,bind9-dnsutils,apache2,links,curl,\
    netcat-openbsd,telnet,iperf3,netbase,procps,less,nano,vim-tiny";

pub fn build(build: &Build<'_>) -> Result<()> {
    let recipe = build.recipe;
    let sources = Vec::from_iter(recipe.sources.iter().map(|name| build.source(name)));
    let stamp = stamp::of_sources(recipe, &sources, &[include_str!("network_lab.rs")])?;
    if build.is_current(&stamp) {
        return Ok(());
    }

    let root = debian::install(build, PACKAGES, &[])?;
    process::quietly(
        tools::command("sh")
            .arg(build.source("network-lab/customize"))
            .arg(&root),
    )?;
    root::compile_helper(
        &build.source("micro/helper"),
        &root.join("usr/bin/nube-guest"),
    )?;

    (build.progress)("making the archive");
    let result = build.result();
    archive::build(&root, archive::Owners::Kept, &result)?;
    let release = fs::read_to_string(root.join("etc/debian_version"))?;
    let version = format!("{}+{}", release.trim(), &stamp[..8]);
    manifest::write(
        recipe,
        &result,
        &version,
        &debian::installed(&root)?,
        &stamp,
    )?;
    publish::publish(&result, &build.out)
}
