//! Application images behave as under Docker, and come from a registry with token
//! authentication and a private CA.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nube_e2e::layout::Entry::{Directory, File};
use nube_e2e::layout::Layout;
use nube_e2e::registry::Registry;
use nube_harness::{Cloud, Size, eventually, image, run};

const ANSWERS_WITHIN: Duration = Duration::from_secs(300);
const START: &str = "--config.cmd=/start";

const CHECKS: &str = "#!/bin/sh
touch /run/app/socket && echo run: yes
id -G | grep -qw 44 && echo group: yes
busybox httpd -p 80 -h /run/app && echo port: yes
test -d /data && echo volume: yes
echo checked as $(id -un)
exec sleep 600
";

#[test]
#[ignore = "CI"]
fn an_image_from_a_private_registry_runs_as_under_docker() -> anyhow::Result<()> {
    let cloud = Cloud::shared(&[])?;
    let base = image("micro-container")?.join("root.tar");
    let layout = Layout::create(cloud.scratch().join("layout"), &base)?;
    let entries = [
        File("start", CHECKS),
        File("etc/passwd", "root:x:0:0::/:\napp:x:1000:1000::/:\n"),
        File("etc/group", "root:x:0:\napp:x:1000:\nvideo:x:44:app\n"),
        Directory("run/app", 1000),
    ];
    let config = [START, "--config.user=app", "--config.volume=/data"];
    let registry = Registry::start_with_tokens(cloud.scratch().join("registry"))?;
    registry.push(&layout.add("app", &entries, &config)?, "team/app:1")?;
    let source = registry.name("team/app:1");
    let import = || cloud.command(&["image", "import", &source]);

    let before = registry.failed_handshakes()?;
    let untrusted = run(registry.known_by(&mut import()?))?.refused(1)?;
    assert!(
        untrusted.contains("certificate is not trusted"),
        "{untrusted}"
    );
    eventually("the handshake is logged", ANSWERS_WITHIN, || {
        anyhow::ensure!(registry.failed_handshakes()? > before);
        Ok(())
    })?;
    assert_eq!(
        registry.failed_handshakes()?,
        before + 1,
        "it must not retry"
    );
    // The CA is trusted, but there is no login.
    let anonymous = run(import()?.env("SSL_CERT_FILE", registry.ca()))?.refused(7)?;
    assert!(anonymous.contains("login"), "{anonymous}");
    let certificates = cloud.scratch().join(".config/containers/certs.d");
    let certificates = certificates.join(registry.host());
    std::fs::create_dir_all(&certificates)?;
    std::fs::copy(registry.ca(), certificates.join("ca.crt"))?;
    run(registry.known_by(&mut import()?))?.ok()?;

    cloud.ctl(&["launch", "app", "--name", "app"])?;
    let log = eventually("the checks have run", ANSWERS_WITHIN, || {
        let log = cloud.ctl(&["logs", "app"])?;
        anyhow::ensure!(log.contains("checked as"), "{log}");
        Ok(log)
    })?;
    for line in [
        "run: yes",
        "group: yes",
        "port: yes",
        "volume: yes",
        "checked as app",
    ] {
        assert!(log.contains(line), "no `{line}` in {log}");
    }
    Ok(())
}

/// The databases' user. As in the official images, the entry point starts as root, prepares
/// the volume, and expects the socket's directory in `/run`.
const DATABASE_ID: u64 = 999;

const MARIADB: &str = "#!/bin/sh -e
chown 999:999 /data /run/mysqld
as='setpriv --reuid=database --regid=database --init-groups'
$as mariadb-install-db --no-defaults --datadir=/data --skip-test-db --skip-name-resolve
echo \"CREATE USER IF NOT EXISTS reader IDENTIFIED BY 'test';\" >/tmp/init.sql
exec $as mariadbd --no-defaults --datadir=/data --socket=/run/mysqld/mysqld.sock \\
    --skip-name-resolve --init-file=/tmp/init.sql
";

const POSTGRESQL: &str = "#!/bin/sh -e
chown 999:999 /data
PATH=$PATH:$(echo /usr/lib/postgresql/*/bin)
as='setpriv --reuid=database --regid=database --init-groups'
$as initdb --pgdata=/data --username=reader --auth=trust --no-sync
echo 'host all all all trust' >>/data/pg_hba.conf
exec $as postgres -D /data -c 'listen_addresses=*'
";

const NGINX: &str = "\
daemon off;
pid /run/nginx/nginx.pid;
events {}
http {
    access_log /dev/stdout;
    server {
        listen 80;
        listen [::]:80;
        return 200 'served by nginx';
    }
}
";

/// Installs the three servers and their clients into one archive.
fn debian(archive: &Path) -> anyhow::Result<()> {
    // A private mount namespace, so that mounts for maintainer scripts do not leak.
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation=private", "mmdebstrap"]);
    // mmdebstrap does not read this machine's apt configuration.
    let ask = ["dump", "--format", "%v", "Acquire::http::Proxy"];
    let proxy = run(Command::new("apt-config").args(ask))?.ok()?;
    if proxy.matches("://").count() == 1 && std::env::var_os("http_proxy").is_none() {
        command.env("http_proxy", proxy);
    }
    command.args(["--mode=root", "--variant=essential"]);
    command.arg("--include=mariadb-server,postgresql,nginx,busybox");
    // Documentation and PostgreSQL's query compiler are a third of the size.
    for unused in [
        "share/doc/*",
        "share/locale/*",
        "lib/*/libLLVM*",
        "lib/*/libz3*",
    ] {
        command.arg(format!("--dpkgopt=path-exclude=/usr/{unused}"));
    }
    command.arg("--chrooted-customize-hook=useradd --system --uid 999 --user-group database");
    command.arg("--chrooted-customize-hook=rm -r /var/lib/mysql /var/lib/postgresql");
    run(command.arg("bookworm").arg(archive))?.ok().map(drop)
}

fn publish_servers(scratch: &Path, registry: &Registry) -> anyhow::Result<()> {
    let base = scratch.join("base.tar");
    debian(&base)?;
    let layout = Layout::create(scratch.join("layout"), &base)?;
    for (name, start, sockets) in [
        ("mariadb", MARIADB, "run/mysqld"),
        ("postgresql", POSTGRESQL, "run/postgresql"),
    ] {
        let entries = [File("start", start), Directory(sockets, DATABASE_ID)];
        let source = layout.add(name, &entries, &[START, "--config.volume=/data"])?;
        registry.push(&source, &format!("team/{name}:1"))?;
    }
    const WWW_DATA: u64 = 33;
    let entries = [
        File("start", "#!/bin/sh\nexec nginx -e stderr\n"),
        File("etc/nginx/nginx.conf", NGINX),
        Directory("run/nginx", WWW_DATA),
        Directory("var/lib/nginx", WWW_DATA),
    ];
    let source = layout.add("nginx", &entries, &[START, "--config.user=www-data"])?;
    registry.push(&source, "team/nginx:1")
}

#[test]
#[ignore = "suite storage"]
fn databases_and_a_web_server_answer_queries() -> anyhow::Result<()> {
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.start_with(&[
        "--memory-mib-per-node",
        "4096",
        "--disk-mib-per-node",
        "65536",
    ])?;
    let registry = Registry::start_with_tokens(cloud.scratch().join("registry"))?;
    publish_servers(cloud.scratch(), &registry)?;
    for name in ["mariadb", "postgresql", "nginx"] {
        let source = registry.name(&format!("team/{name}:1"));
        let mut import = cloud.command(&["image", "import", &source])?;
        run(registry.known_by(import.env("SSL_CERT_FILE", registry.ca())))?.ok()?;
        cloud.ctl(&["launch", name, "--name", name, "--type", "c1.small"])?;
    }
    // Over the network from a neighbour, and over the socket in `/run`.
    let mariadb = "mariadb --user=reader --password=test --skip-column-names --execute=SELECT(6*7)";
    let psql = "psql --username=reader --dbname=postgres --tuples-only --command=SELECT(6*7)";
    let wget = "busybox wget -q -O - http://nginx.default.internal:80/";
    for (server, client, query, expected) in [
        (
            "mariadb",
            "nginx",
            &*format!("{mariadb} --host=mariadb.default.internal"),
            "42",
        ),
        ("mariadb", "mariadb", mariadb, "42"),
        (
            "postgresql",
            "nginx",
            &format!("{psql} --host=postgresql.default.internal"),
            "42",
        ),
        ("postgresql", "postgresql", psql, "42"),
        ("nginx", "mariadb", wget, "served by nginx"),
        ("nginx", "nginx", "stat --format=%U /proc/1", "www-data"),
    ] {
        let exec: Vec<&str> = ["exec", client, "--"]
            .into_iter()
            .chain(query.split(' '))
            .collect();
        let answer = eventually(query, ANSWERS_WITHIN, || cloud.ctl(&exec));
        let log = cloud.ctl(&["logs", server])?;
        assert_eq!(answer.map_err(|error| error.context(log))?.trim(), expected);
    }
    Ok(())
}
