//! A busy cluster of 0.4.0 is upgraded by `cluster roll` in the middle of a term. The features of
//! 0.5.0 then work on its old guests, classes, names and backups.

mod class;
mod keys;

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use nube_harness::eventually;
use nube_harness::storage::text;
use nube_release_tests::cluster::{Cluster, PATIENCE, isolated};
use nube_release_tests::programs::Programs;
use nube_release_tests::scenario::lines;
use nube_release_tests::{https, invoiced};
use serde_json::{Value, json};

use super::roll::{self, await_page};
use super::{BOOT, VOLUME, bills_are_unchanged, invoice_files, populate, read, steps, write};
use crate::VERSION_3;
use crate::upgrades::{ctl_of, upgrade_by_roll};

/// What the release has left, for the checks to compare with.
pub struct Before {
    programs: Programs,
    boots: Boots,
    sleeper_boots: Vec<String>,
    invoice: Vec<Vec<u8>>,
}

/// What identifies the boot of each running guest, by the guest's or its student's name.
type Boots = BTreeMap<&'static str, String>;
type Check = fn(&Cluster, &Before) -> Result<()>;

/// No check needs an earlier one to pass, so all of them run. Those that replace a guest's process
/// come after those that need the process which the release has started.
const CHECKS: [(&str, Check); 17] = [
    ("no restart", no_guest_has_restarted),
    ("sleepers", sleepers_keep_their_memory),
    ("files of backups", old_backups_give_single_files),
    ("login for a name", an_old_name_gets_a_login),
    ("live move", an_old_vm_moves_live),
    ("running copy", an_old_vm_gets_a_running_copy),
    ("snapshot with memory", an_old_vm_returns_to_its_memory),
    ("handout", class::handouts_arrive),
    ("collection", class::old_work_is_collected),
    ("reset and undo", class::resets_are_undone),
    ("class hours", class::servers_sleep_between_lessons),
    ("old cloudctl", the_old_client_works),
    ("new CA", keys::the_ca_is_replaced),
    ("new secret", keys::the_secret_is_replaced),
    ("start with new keys", keys::all_processes_start_again),
    ("encrypted backup", keys::an_encrypted_backup_is_restored),
    ("old snapshots", old_snapshots_are_restored),
];

#[test]
#[ignore = "suite releases"]
fn a_busy_cluster_of_ab1cbe2f_is_upgraded_by_a_roll() -> Result<()> {
    let old = Programs::release(VERSION_3)?;
    let test = |cluster: &mut Cluster| {
        let closed_month = invoiced::populate(cluster, 3, 2).context("invoices of 0.4.0")?;
        let before = make_busy(cluster).context("preparing with 0.4.0")?;
        upgrade_by_roll(cluster, 3).context("roll")?;
        cluster.verify_bill().context("bill after the roll")?;

        let mut failures = run_checks(cluster, &before);
        let bills = bills_are_unchanged(cluster, &old, &closed_month, &before.invoice);
        failures.extend(bills.err().map(|error| format!("bills: {error:#}")));
        ensure!(failures.is_empty(), "{}", failures.join("\n\n"));
        Ok(())
    };
    isolated(|| Cluster::new(old.clone())?.check(test))
}

fn make_busy(cluster: &Cluster) -> Result<Before> {
    cluster.ctl("up")?;
    populate(cluster).context("guests and backups")?;
    roll::add_site_and_people(cluster).context("site and people")?;
    roll::publish_site(cluster).context("names")?;
    steps(
        cluster,
        "principal create editor --service
        principal role editor member --project default
        access-key create --principal editor --role member --project default --save editor.token
        snapshot create old-vm-1 --from vm-1
        snapshot create old-box-1 --from box-1",
    )?;
    // The disks now differ from their backups and snapshots.
    write(cluster, "new")?;
    class::begin_term(cluster).context("classes")?;
    let sleeper_boots = roll::add_sleepers(cluster).context("sleepers")?;
    keys::schedule_backups(cluster).context("cluster backup")?;
    Ok(Before {
        programs: cluster.programs.clone(),
        boots: boots(cluster)?,
        sleeper_boots,
        invoice: invoice_files(cluster)?,
    })
}

/// Returns the failures. The logs are printed at each, because later checks add to them.
fn run_checks(cluster: &Cluster, before: &Before) -> Vec<String> {
    let mut failures = Vec::new();
    for (name, check) in CHECKS {
        let begun = Instant::now();
        match check(cluster, before) {
            Ok(()) => eprintln!("{name}: passed in {:.0?}", begun.elapsed()),
            Err(error) => {
                eprintln!("{name}: {error:#}\n{}", cluster.logs());
                failures.push(format!("{name}: {error:#}"));
            }
        }
    }
    failures
}

fn ensure_same(what: &str, found: &str, expected: &str) -> Result<()> {
    ensure!(found == expected, "{what} is {found:?}, not {expected:?}");
    Ok(())
}

/// The cluster has a network namespace of its own, and so the proxy has the default port.
fn url_of(target: &str) -> String {
    format!("http://{target}-default.localhost:8100")
}

fn boots(cluster: &Cluster) -> Result<Boots> {
    let mut boots = Boots::new();
    for name in ["vm-1", "vm-2", "box-1", "box-2"] {
        boots.insert(name, cluster.ssh(name, BOOT)?);
    }
    for student in class::PRESENT {
        boots.insert(student.name, student.boot(cluster)?);
    }
    Ok(boots)
}

fn ensure_boots(cluster: &Cluster, expected: &Boots) -> Result<()> {
    let found = boots(cluster)?;
    ensure!(found == *expected, "{expected:#?} are now {found:#?}");
    Ok(())
}

fn no_guest_has_restarted(cluster: &Cluster, before: &Before) -> Result<()> {
    ensure_boots(cluster, &before.boots)?;
    for target in ["vm-2", "box-2", "front"] {
        await_page(&url_of(target), &[])?;
    }
    Ok(())
}

fn sleepers_keep_their_memory(cluster: &Cluster, before: &Before) -> Result<()> {
    roll::sleepers_continue(cluster, &before.programs, &before.sleeper_boots)
}

/// The backups are of a VM's root disk, a container's root disk and a container's volume.
fn old_backups_give_single_files(cluster: &Cluster, _: &Before) -> Result<()> {
    for backup in ["old-root", "old-box", "old-files"] {
        let listing = cluster.ctl(&format!("backup files {backup}"))?;
        ensure!(listing.contains("note"), "{backup} has {listing}");
        let note = cluster.ctl(&format!("backup download {backup} /note --to -"))?;
        ensure_same(&format!("the note in {backup}"), &note, "old\n")?;
    }
    Ok(())
}

fn an_old_name_gets_a_login(cluster: &Cluster, _: &Before) -> Result<()> {
    const UNAUTHORIZED: u16 = 401;
    let url = url_of("box-2");
    let published = cluster.json("publish box-2 8080 --login")?;
    ensure_same("the URL", &text(&published, "url")?, &url)?;
    eventually("the name requires a login", PATIENCE, || {
        let https::Answer { status, body } = https::fetch(&url, &[])?;
        ensure!(status == UNAUTHORIZED, "{status}: {body}");
        Ok(())
    })?;

    let key = std::fs::read_to_string(cluster.home().join("editor.token"))?;
    let request = json!({ "name": published["name"] }).to_string();
    let options = ["--oauth2-bearer", key.trim(), "--json", request.as_str()];
    let method = "/nube.v1.PublishedNameService/GetNameLink";
    let answer = https::request(cluster, method, &options)?;
    let link: Value = serde_json::from_str(&answer.body).context(answer.body.clone())?;
    // The cookie is marked as secure, so curl would not keep it for a name without HTTPS.
    let headers = https::fetch(&text(&link, "url")?, &["--include"])?.body;
    let cookie = headers
        .lines()
        .find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next())
        .with_context(|| format!("the link sets no cookie: {headers}"))?;
    await_page(&url, &["--cookie", cookie])
}

fn an_old_vm_moves_live(cluster: &Cluster, before: &Before) -> Result<()> {
    let host = || text(&cluster.json("show vm-1")?, "node_name");
    let source = host()?;
    cluster.ctl("move vm-1")?;
    ensure!(host()? != source, "it is still on {source}");
    let boot = cluster.ssh("vm-1", BOOT)?;
    ensure_same("its boot", &boot, &before.boots["vm-1"])?;
    // Without its page cache, the guest reads the disks of the new host.
    cluster.ssh("vm-1", "echo 3 >/proc/sys/vm/drop_caches")?;
    ensure_same("its data", &read(cluster, "vm-1", VOLUME)?, "new\nnew\n")
}

fn an_old_vm_gets_a_running_copy(cluster: &Cluster, before: &Before) -> Result<()> {
    cluster.ctl("clone vm-2 copy --memory")?;
    ensure_same("its name", &cluster.ssh("copy", "hostname")?, "copy\n")?;
    // A boot would not start the web server, so the page shows that the copy has the memory.
    let page = cluster.ssh("copy", "wget -qO- http://127.0.0.1:8080/")?;
    ensure_same("its page", &page, "welcome\n")?;
    let source_boot = cluster.ssh("vm-2", BOOT)?;
    ensure_same("the source's boot", &source_boot, &before.boots["vm-2"])?;
    let boot = cluster.ssh("copy", BOOT)?;
    ensure!(boot != source_boot, "it has the source's boot ID");
    cluster.ctl("delete copy --wait").map(drop)
}

fn an_old_vm_returns_to_its_memory(cluster: &Cluster, before: &Before) -> Result<()> {
    cluster.ctl("snapshot create warm --from vm-2 --memory")?;
    cluster.ssh("vm-2", "echo spoiled >/var/tmp/www/index.html && sync")?;
    cluster.ctl("snapshot restore warm --wait")?;
    await_page(&url_of("vm-2"), &[])?;
    let boot = cluster.ssh("vm-2", BOOT)?;
    ensure_same("its boot", &boot, &before.boots["vm-2"])
}

/// This check is the last, because others expect the new data. A snapshot leaves the volumes out.
fn old_snapshots_are_restored(cluster: &Cluster, _: &Before) -> Result<()> {
    for (name, volume) in [("vm-1", VOLUME), ("box-1", "/files/note")] {
        cluster.ctl(&format!("snapshot restore old-{name} --wait"))?;
        let data = read(cluster, name, volume)?;
        ensure_same(&format!("the data of {name}"), &data, "old\nnew\n")?;
    }
    Ok(())
}

/// By now, the answers have fields and events that the release does not know.
fn the_old_client_works(cluster: &Cluster, before: &Before) -> Result<()> {
    let old_ctl = |line: &str| ctl_of(cluster, &before.programs, line);
    let commands = "status
        list
        node list
        events --all-projects
        publish
        backup list
        snapshot list
        class show linux
        cluster backup-schedule show
        launch micro-container --name by-old-client";
    lines(commands).try_for_each(|line| old_ctl(line).map(drop))?;
    let name = old_ctl("ssh by-old-client -- hostname")?;
    ensure_same("the new guest's name", &name, "by-old-client\n")?;
    old_ctl("delete by-old-client --wait").map(drop)
}
