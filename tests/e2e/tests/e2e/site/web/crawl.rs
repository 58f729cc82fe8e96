//! Follows every link in every role, and checks the pages that it finds with axe-core.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use nube_e2e::browser::Browser;
use nube_e2e::web::{Form, Login, Reply, Visitor, html, listener};
use nube_harness::storage::text;
use nube_harness::{Cloud, PATIENCE, Size, eventually};

use super::{ctl, log_in, wait_until_live};

/// In the labels of every resource, in the guest's log and on the invoice.
const MARKUP: &str = "\"'><marquee>injected</marquee>";
/// The other project, and part of the name of each of its resources.
const OTHER: &str = "zebra";
const OPERATOR_PAGES: [&str; 10] = [
    "/cluster-backups",
    "/customers",
    "/invoices",
    "/all-instances",
    "/site",
    "/hosts",
    "/controllers",
    "/health",
    "/projects",
    "/prices",
];
/// Links such as "previous month" never end.
const QUERIES_PER_PATH_MAX: usize = 6;
/// Name, color scheme and width.
pub const VARIANTS: [(&str, &str, u32); 4] = [
    ("light-wide", "light", 1280),
    ("dark-phone", "dark", 375),
    ("dark-wide", "dark", 1280),
    ("light-phone", "light", 375),
];
const SETUP: [&str; 26] = [
    "launch micro --name web --label app=web",
    "address pool add 198.51.100.0/28",
    "address allocate www",
    "address allocate out",
    "nat-gateway create out --address out",
    "prefix-list create offices 192.0.2.0/24",
    "network create lab --cidr 10.1.0.0/24",
    "security-group create public",
    "security-group add-rule public --protocol tcp --port 80 --from 192.0.2.0/24",
    "load-balancer create front --listener tcp:80 --target-label app=web",
    "scaling-group create pool micro --size 0",
    "volume create data --size 64MiB",
    "volume attach data web",
    "backup create --volume data",
    "backup create web --all-disks --name nightly",
    "backup schedule web --all-disks --every 1d --keep 7",
    "webhook create alerts https://localhost/nube",
    "snapshot create before --from web",
    "invite guest@example.com --print",
    "budget set --monthly 50",
    "child allow --children 3",
    "child create ci --limit 20",
    "project create zebra",
    "--project zebra ssh-key generate zebra-key",
    "--project zebra network create zebra-network",
    "--project zebra volume create zebra-volume --size 64MiB",
];
/// The kind and name of the resources that get markup in a label, and must stay unchanged.
const RESOURCES: [(&str, &str); 11] = [
    ("instance", "web"),
    ("image", "micro"),
    ("snapshot", "before"),
    ("ssh-key", "me"),
    ("network", "lab"),
    ("security-group", "public"),
    ("address", "www"),
    ("load-balancer", "front"),
    ("scaling-group", "pool"),
    ("volume", "data"),
    ("project", "default"),
];

/// The HTML of each URL.
type Pages = BTreeMap<String, String>;

fn one_of_each() -> Result<Cloud> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    for line in SETUP {
        ctl(&cloud, line)?;
    }
    ctl(&cloud, "expose web 80")?;
    let roster = cloud.scratch().join("roster.csv");
    std::fs::write(
        &roster,
        "name,email\n<marquee>injected</marquee>,ada@example.edu\n",
    )?;
    let create = "class create linux --image micro --limit 5 --ends 90d --yes";
    let links = cloud.scratch().join("links.csv");
    ctl(
        &cloud,
        &format!(
            "{create} --roster {} --links {}",
            roster.display(),
            links.display()
        ),
    )?;
    for (kind, name) in RESOURCES {
        cloud.ctl(&["label", kind, name, &format!("note={MARKUP}")])?;
    }
    cloud.ctl(&["invoice", "buyer", "--name", MARKUP, "--country", "PL"])?;
    cloud.ssh(
        "web",
        &[&format!("cat >/dev/console <<'END'\n{MARKUP}\nEND")],
    )?;
    eventually("the guest has booted and printed it", PATIENCE, || {
        let log = ctl(&cloud, "logs web")?;
        ensure!(
            log.contains(MARKUP) && log.contains("boot finished"),
            "{log}"
        );
        Ok(())
    })?;
    // Only a sleeping instance offers to wake, and no page may wake it.
    ctl(&cloud, "launch micro --name idle")?;
    ctl(&cloud, "sleep idle")?;
    Ok(cloud)
}

fn revisions(cloud: &Cloud) -> Result<Vec<(&'static str, String)>> {
    let revision = |(kind, name)| {
        let show = [kind, "show", name];
        let shown = cloud.json(&show[usize::from(kind == "instance")..])?;
        Ok((kind, text(&shown, "revision")?))
    };
    RESOURCES.into_iter().map(revision).collect()
}

fn path_of(url: &str) -> &str {
    url.split('?').next().unwrap_or_default()
}

fn is_id(segment: &str) -> bool {
    let (_, digits) = segment.rsplit_once('-').unwrap_or_default();
    digits.len() == 16 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The path without its project, and with `ID` for each segment that has a digit.
pub fn pattern_of(url: &str) -> String {
    let skipped = if url.starts_with("/p/") { 3 } else { 1 };
    let general = |segment| match str::contains(segment, char::is_numeric) {
        true => "ID",
        false => segment,
    };
    let segments: Vec<&str> = path_of(url).split('/').skip(skipped).map(general).collect();
    format!("/{}", segments.join("/"))
}

fn is_form(page: &str) -> bool {
    page.contains("<form id=\"form\"")
}

/// What holds for every response, whatever its status.
fn check(url: &str, reply: &Reply) -> Result<()> {
    let policy = reply.header("content-security-policy");
    let strict = match reply.body.contains("id=\"terminal\"") {
        true => policy.replace("style-src 'self' 'unsafe-inline'", ""),
        false => policy.to_owned(),
    };
    let is_strict = strict.starts_with("default-src 'none';") && !strict.contains("unsafe");
    ensure!(is_strict, "{url} has the policy `{policy}`");
    let is_html = reply.header("content-type").starts_with("text/html");
    let has_markup = is_html && reply.body.contains("<marquee");
    ensure!(!has_markup, "{url} has unescaped markup");
    Ok(())
}

/// Only reading a backup shows whether it has a file system, so its link is offered in any case.
fn is_backup_of_blank_disk(url: &str, reply: &Reply) -> bool {
    pattern_of(url) == "/volumes/backups/ID/files"
        && reply.status == 422
        && reply.body.contains("ext4 can be read")
}

/// A link is offered only to a caller who may follow it, so each must answer with 200.
fn crawl(visitor: &Visitor) -> Result<Pages> {
    let mut pages = Pages::new();
    let mut problems = Vec::new();
    let mut seen = BTreeSet::from(["/".to_owned()]);
    let mut queue = VecDeque::from([("/".to_owned(), String::new())]);
    while let Some((url, referrer)) = queue.pop_front() {
        let reply = visitor.get(&url)?;
        check(&url, &reply)?;
        if is_backup_of_blank_disk(&url, &reply) {
            continue;
        }
        if reply.status != 200 {
            problems.push(format!("{}: {url}, from {referrer}", reply.status));
        } else if reply.header("content-type").starts_with("text/html") {
            for link in html::tags(&reply.body, "a").filter_map(|anchor| anchor.get("href")) {
                let link = link.split('#').next().unwrap_or_default();
                let siblings = seen.iter().filter(|url| path_of(url) == path_of(link));
                let is_wanted = link.starts_with('/') && siblings.count() < QUERIES_PER_PATH_MAX;
                if is_wanted && seen.insert(link.to_owned()) {
                    queue.push_back((link.to_owned(), url.clone()));
                }
            }
            pages.insert(url, reply.body);
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(pages)
}

/// A form's command has placeholders until its required fields are filled in.
fn with_examples(visitor: &Visitor, url: &str, page: &str) -> Result<String> {
    let inputs =
        html::tags(page, "input").filter(|input| input.get("value").as_deref() == Some(""));
    let areas = html::tags(page, "textarea").filter(|area| area.text().trim().is_empty());
    let empty = inputs.chain(areas).filter(|field| field.is("required"));
    let example = |field: html::Tag| {
        let example = field
            .get("placeholder")
            .filter(|placeholder| !placeholder.is_empty());
        Some((
            field.get("name")?,
            example.unwrap_or_else(|| "1".to_owned()),
        ))
    };
    let form = Form {
        action: url.to_owned(),
        fields: empty.filter_map(example).collect(),
    };
    if form.fields.is_empty() {
        return Ok(page.to_owned());
    }
    let separator = if url.contains('?') { '&' } else { '?' };
    let filled = visitor.get(&format!("{url}{separator}{}", form.encoded()))?;
    Ok(filled.with_status(200)?.body)
}

fn commands_parse(visitor: &Visitor, pages: &Pages) -> Result<()> {
    let mut problems = Vec::new();
    for (url, page) in pages {
        let lines: Vec<String> = html::commands(&with_examples(visitor, url, page)?).collect();
        ensure!(!lines.is_empty() || !is_form(page), "{url} has no command");
        for line in lines {
            let words = shlex::split(&line).with_context(|| format!("{url}: {line}"))?;
            if let Err(error) = nube_cli::probe::command_line(&words) {
                problems.push(format!("{url}: {line}\n{error}"));
            }
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

fn assert_hidden(visitor: &Visitor, url: &str) -> Result<()> {
    let reply = visitor.get(url)?;
    check(url, &reply)?;
    let status = reply.status;
    ensure!([403, 404].contains(&status), "{status}: {url}");
    ensure!(!reply.body.contains("injected"), "{url}: {}", reply.body);
    Ok(())
}

fn crawl_as(cloud: &Cloud, name: &str, role: &str, scope: &[&str]) -> Result<Pages> {
    let login = Login::create(cloud, name, role, scope)?;
    let visitor = Visitor::logged_in(cloud, &login)?;
    let pages = crawl(&visitor).with_context(|| format!("as {name}"))?;
    commands_parse(&visitor, &pages).with_context(|| format!("as {name}"))?;
    for pattern in ["/instances/ID", "/instances/ID/log", "/volumes/ID"] {
        let found = pages.iter().filter(|(url, _)| pattern_of(url) == pattern);
        let mut texts = found.map(|(_, page)| page);
        let is_shown = texts.any(|page| page.contains("&#60;marquee&#62;injected"));
        ensure!(is_shown, "{name} does not see the markup at {pattern}");
    }
    let is_tenant = scope.is_empty();
    for url in OPERATOR_PAGES {
        match is_tenant {
            true => assert_hidden(&visitor, url)?,
            false => ensure!(pages.contains_key(url), "{name} has no link to {url}"),
        }
    }
    let naming = pages.iter().filter(|(_, page)| page.contains(OTHER));
    let naming: Vec<&String> = naming.map(|(url, _)| url).collect();
    ensure!(naming.is_empty() == is_tenant, "{name}: {naming:?}");
    Ok(pages)
}

fn another_project_sees_none_of(cloud: &Cloud, pages: &Pages) -> Result<()> {
    let login = Login::create(cloud, "neighbor", "admin", &["--project", OTHER])?;
    let visitor = Visitor::logged_in(cloud, &login)?;
    let mut problems = Vec::new();
    for url in pages.keys().filter(|url| !url.starts_with("/p/")) {
        if path_of(url).split('/').any(is_id) {
            problems.extend(
                assert_hidden(&visitor, url)
                    .err()
                    .map(|error| error.to_string()),
            );
        }
        let there = format!("/p/default{}", url.trim_end_matches('/'));
        problems.extend(
            assert_hidden(&visitor, &there)
                .err()
                .map(|error| error.to_string()),
        );
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

/// One URL for each pattern: that of the longest page, which shows the most.
fn samples(pages: &Pages) -> BTreeMap<String, &str> {
    let mut urls: Vec<&String> = pages.keys().collect();
    urls.sort_by_key(|url| (!url.starts_with("/p/"), pages[*url].len()));
    let urls = urls.into_iter().map(|url| (pattern_of(url), url.as_str()));
    urls.collect()
}

/// Checks pages with axe-core, and collects what it finds.
pub struct Inspection {
    pub browser: Browser,
    screenshots: Option<PathBuf>,
    problems: Vec<String>,
}

impl Inspection {
    pub fn new(cloud: &Cloud, screenshots: Option<PathBuf>) -> Result<Self> {
        Ok(Self {
            browser: Browser::start(cloud, &listener(cloud, 1))?,
            screenshots,
            problems: Vec::new(),
        })
    }

    /// Inspects the login page, and logs in.
    fn begin(cloud: &Cloud, login: &Login, screenshots: Option<PathBuf>) -> Result<Self> {
        let mut inspection = Self::new(cloud, screenshots)?;
        inspection.browser.open("/login")?;
        inspection.look("/login", &VARIANTS)?;
        log_in(&inspection.browser, login)?;
        Ok(inspection)
    }

    fn visit(&mut self, url: &str) -> Result<()> {
        self.browser.open(url)?;
        wait_until_live(&self.browser)?;
        self.look(&pattern_of(url), &VARIANTS)
    }

    pub fn look(&mut self, pattern: &str, variants: &[(&str, &str, u32)]) -> Result<()> {
        let browser = &self.browser;
        for (variant, scheme, width) in variants {
            browser.emulate(scheme, *width)?;
            let found = [browser.violations()?, browser.errors()?].concat();
            let found = found
                .iter()
                .map(|problem| format!("{pattern} {variant}: {problem}"));
            self.problems.extend(found);
            if let Some(dir) = &self.screenshots {
                let name = match pattern.trim_start_matches('/') {
                    "" => "overview".to_owned(),
                    path => path.replace('/', "_"),
                };
                let file = dir.join(format!("{name}.{variant}.png"));
                std::fs::create_dir_all(dir)?;
                std::fs::write(file, browser.screenshot()?)?;
            }
        }
        Ok(())
    }

    pub fn end(self) -> Result<()> {
        ensure!(self.problems.is_empty(), "{}", self.problems.join("\n"));
        Ok(())
    }
}

#[test]
#[ignore = "suite site"]
fn every_link_works_in_every_role() -> Result<()> {
    let cloud = &one_of_each()?;
    let before = revisions(cloud)?;
    crawl_as(cloud, "viewer", "viewer", &[])?;
    crawl_as(cloud, "member", "member", &[])?;
    let pages = crawl_as(cloud, "owner", "admin", &[])?;
    for form in ["sleep", "wake", "sleep-policy"] {
        let pattern = format!("/instances/ID/{form}");
        assert!(samples(&pages).contains_key(&pattern), "{pattern}");
    }
    for pattern in ["/new-class", "/classes/linux/roster", "/children/delete"] {
        assert!(samples(&pages).contains_key(pattern), "{pattern}");
    }
    another_project_sees_none_of(cloud, &pages)?;
    crawl_as(cloud, "on-call", "operator", &["--cluster"])?;
    crawl_as(cloud, "chief", "admin", &["--cluster"])?;
    assert_eq!(revisions(cloud)?, before);
    assert_eq!(cloud.json(&["show", "idle"])?["sleep"]["asleep"], true);
    let events = cloud.json(&["events", "--all-projects", "--last", "1000"])?;
    for event in events["events"].as_array().context("events")? {
        assert!(!text(event, "actor")?.starts_with("user/"), "{event}");
    }
    Ok(())
}

#[test]
#[ignore = "suite site"]
fn every_page_is_accessible_in_every_variant() -> Result<()> {
    let cloud = &one_of_each()?;
    // Only a stopped instance offers some of the forms.
    ctl(cloud, "launch micro --name off")?;
    ctl(cloud, "stop off --wait")?;
    let login = Login::create(cloud, "chief", "admin", &["--cluster"])?;
    let pages = crawl(&Visitor::logged_in(cloud, &login)?)?;
    let screenshots = std::env::var_os("NUBE_SCREENSHOTS").map(PathBuf::from);
    let mut inspection = Inspection::begin(cloud, &login, screenshots)?;
    // Only forms lead to these.
    let unlinked = ["/search?q=web", "/selected-instances/delete?id=web&id=off"];
    for url in samples(&pages).into_values().chain(unlinked) {
        inspection.visit(url)?;
    }
    inspection.end()
}
