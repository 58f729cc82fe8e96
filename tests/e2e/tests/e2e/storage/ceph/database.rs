//! SQLite on a Ceph root keeps every committed transaction when its host is lost.

use anyhow::{Context, Result, ensure};
use nube_harness::lab::{self, Lab};
use nube_harness::storage::{host_of, text};
use nube_harness::{Ceph, Cloudctl, shell};

use super::{PLAN, import, launch, lose_host, ssh};

const DETACHED: &str = "</dev/null >/dev/null 2>&1 &";
/// The program runs with the build machine's loader and libraries.
const SQL: &str = "sqlite/ld-linux-x86-64.so.2 --library-path sqlite sqlite/sql ledger.db";
const SCHEMA: &str = "PRAGMA journal_mode = WAL; \
    CREATE TABLE entry (id INTEGER PRIMARY KEY, noise BLOB UNIQUE); \
    CREATE TABLE total (entries); INSERT INTO total VALUES (0);";
/// Prints the number of entries after the commit.
const TRANSACTION: &str = "PRAGMA synchronous = FULL; BEGIN; \
    INSERT INTO entry (noise) VALUES (randomblob(200)); UPDATE total SET entries = entries + 1; \
    COMMIT; SELECT entries FROM total;";

/// Copies `guest/sql.rs` into `db`. The SQLite library comes with the build machine's Python.
fn install_sqlite(lab: &Lab) -> Result<()> {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/guest/sql.rs");
    let scratch = lab.scratch().display();
    shell(&format!(
        "mkdir {scratch}/sqlite
         rustc --edition 2024 -C strip=symbols {source} -o {scratch}/sqlite/sql
         cd {scratch}; cp $(ldd sqlite/sql | grep -o '/[^ ]*') sqlite; tar -cf sqlite.tar sqlite"
    ))?;
    lab.ctl(&["scp", &format!("{scratch}/sqlite.tar"), "db:sqlite.tar"])?;
    ssh(lab, "tar -xf sqlite.tar && rm sqlite.tar && sync").map(drop)
}

fn sql(lab: &Lab, statements: &str) -> Result<String> {
    ssh(lab, &format!("echo '{statements}' | {SQL}"))
}

/// Starts to commit without end. The container `client`, on the other host, gets each commit's
/// number. Unlike an SSH session, its connection outlasts the agent.
fn start_commits(lab: &Lab) -> Result<()> {
    let host = host_of(lab, "db")?;
    import(lab, "micro-container")?;
    lab.ctl(&["node", "drain", &host])?;
    lab.ctl(&["launch", "micro-container", "--name", "client"])?;
    lab.ctl(&["node", "uncordon", &host])?;
    let client = text(&lab.json(&["show", "client"])?, "private_ip")?;
    lab.until("the hosts are connected", || {
        ssh(lab, &format!("ping -c 1 -W 2 {client}"))
    })?;
    let listen = format!("(sleep 86400 | nc -l -p 7000 >commits) {DETACHED}");
    lab.ssh("client", &[&listen])?;
    sql(lab, SCHEMA)?;
    let input = format!("while echo '{TRANSACTION}'; do sleep 0.05; done");
    ssh(
        lab,
        &format!("({input} | {SQL} | nc {client} 7000) {DETACHED}"),
    )?;
    lab.until("twenty transactions are committed", || {
        let count = acknowledged(lab)?;
        ensure!(count >= 20, "only {count}");
        Ok(())
    })
}

fn acknowledged(lab: &Lab) -> Result<u64> {
    Ok(lab.ssh("client", &["wc -l <commits"])?.parse()?)
}

#[test]
#[ignore = "suite storage"]
fn sqlite_keeps_every_commit_when_its_host_is_lost() -> Result<()> {
    lab::within(PLAN, |lab| {
        let ceph = Ceph::start(&lab.scratch().join("ceph"), &Lab::hub_address())?;
        launch(lab, &ceph)?;
        install_sqlite(lab)?;
        start_commits(lab)?;
        let old = host_of(lab, "db")?;
        lose_host(lab, &old)?;

        assert_eq!(sql(lab, "PRAGMA integrity_check;")?, "ok");
        let counts = "SELECT entries, count(*), max(id) FROM total, entry;";
        let counts = sql(lab, counts)?;
        let kept: u64 = counts.split('|').next().context("a count")?.parse()?;
        assert_eq!(counts, format!("{kept}|{kept}|{kept}"), "half a commit");
        let acknowledged = acknowledged(lab)?;
        println!("{acknowledged} commits were acknowledged, and {kept} are kept");
        assert!(kept >= acknowledged);

        lab.heal()?;
        lab.until("the old host has cleaned up", || {
            let node = lab.json(&["node", "show", &old])?;
            let is_clean = node["state"] == "NODE_STATE_READY" && node["evictions"] == 0;
            ensure!(is_clean, "{node:#}");
            Ok(())
        })?;
        ssh(lab, "sync; echo 3 >/proc/sys/vm/drop_caches")?;
        assert_eq!(sql(lab, TRANSACTION)?, (kept + 1).to_string());
        assert_eq!(sql(lab, "PRAGMA integrity_check;")?, "ok");
        lab.ctl(&["delete", "db", "--wait"]).map(drop)
    })
}
