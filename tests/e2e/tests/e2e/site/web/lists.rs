//! Lists that sort, search and change several rows, the search over everything, and problems.

use anyhow::{Result, ensure};
use nube_e2e::browser::Browser;
use nube_e2e::web::{Form, Login, Visitor, html, listener};
use nube_e2e::{containers, ctl};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl};

use super::log_in;

/// Returns the texts of a page's links that start with `prefix`, in their order.
fn names(visitor: &Visitor, url: &str, prefix: &str) -> Result<Vec<String>> {
    let page = visitor.get(url)?.with_status(200)?.body;
    let links = html::tags(&page, "a").map(|link| link.text());
    Ok(links.filter(|text| text.starts_with(prefix)).collect())
}

fn a_list_is_sorted_and_searched_across_its_pages(cloud: &Cloud, visitor: &Visitor) -> Result<()> {
    let groups =
        |range: std::ops::RangeInclusive<u32>| range.map(|number| format!("group-{number}"));
    for group in groups(1..=55) {
        ctl(cloud, &format!("security-group create {group}"))?;
    }
    // The group `default` is the first row.
    assert_eq!(
        names(visitor, "/firewall", "group-")?,
        Vec::from_iter(groups(1..=49))
    );
    assert_eq!(
        names(visitor, "/firewall?skip=50", "group-")?,
        Vec::from_iter(groups(50..=55))
    );
    assert_eq!(
        names(visitor, "/firewall?sort=-Security+group", "group-")?,
        Vec::from_iter(groups(6..=55).rev())
    );
    assert_eq!(
        names(visitor, "/firewall?find=P-55", "group-")?,
        ["group-55"]
    );
    let none = visitor
        .get("/firewall?find=absent&skip=99&sort=--")?
        .with_status(200)?
        .body;
    ensure!(none.contains("No row matches"), "{none}");
    Ok(())
}

fn only_an_operator_finds_another_project_s_port(cloud: &Cloud, member: &Visitor) -> Result<()> {
    for line in [
        "project create zebra",
        "image share micro-container --with zebra",
        "--project zebra launch default/micro-container --name abuser --wait running",
    ] {
        ctl(cloud, line)?;
    }
    let port = cloud.json(&["--project", "zebra", "expose", "abuser", "80"])?;
    let search = format!(
        "/search?q=http://{}:{}/x",
        text(&port, "public_address")?,
        port["public_port"]
    );
    let operator = Visitor::logged_in(
        cloud,
        &Login::create(cloud, "on-call", "operator", &["--cluster"])?,
    )?;
    assert_eq!(
        names(&operator, &search, "abuser")?.len(),
        2,
        "the server and its port"
    );
    assert_eq!(names(member, &search, "abuser")?.len(), 0);
    assert_eq!(
        names(member, "/search?q=WEB-", "web-")?,
        ["web-1", "web-2", "web-3"]
    );

    cloud.process("node-1")?.kill()?;
    cloud.until("the first page lists the problem", || {
        let page = operator.get("/")?.body;
        ensure!(page.contains("host node-1"), "it does not");
        Ok(())
    })?;
    ensure!(
        !member
            .get("/")?
            .with_status(200)?
            .body
            .contains("host node-1")
    );
    Ok(())
}

fn each_selected_row_gets_its_result(cloud: &Cloud, login: &Login) -> Result<()> {
    let browser = &Browser::start(cloud, &listener(cloud, 1))?;
    browser.open("/instances")?;
    log_in(browser, login)?;
    browser.click("#select-all")?;
    // A refresh of the list keeps the selection.
    ctl(cloud, "label instance web-1 fresh=yes")?;
    browser.wait_for("table", "fresh=yes")?;
    browser.click("[formaction$='/label']")?;
    browser.fill("labels", "class=a")?;
    browser.click("#submit")?;
    browser.wait_for("#content", "All were accepted")?;
    let labeled = cloud.json(&["list", "--label", "class=a"])?;
    assert_eq!(labeled["instances"].as_array().map(Vec::len), Some(3));
    Ok(())
}

fn a_deletion_of_which_rows_fail_can_be_repeated(cloud: &Cloud, visitor: &Visitor) -> Result<()> {
    ctl(
        cloud,
        "launch micro-container --name spare --count 3 --wait running",
    )?;
    ctl(cloud, "update spare-2 --protect")?;
    let ids =
        ["spare-1", "spare-2", "spare-3"].map(|name| text(&cloud.json(&["show", name])?, "id"));
    let ids = ids.into_iter().collect::<Result<Vec<_>>>()?;
    let selection = format!("id={}&id=i-00000000000000aa", ids.join("&id="));
    let mut form: Form = visitor.form(&format!("/selected-instances/delete?{selection}"))?;
    form.fields.remove("id");
    let body = format!("{}&{selection}", form.encoded());
    for _ in 0..2 {
        let origin = [("origin", visitor.origin.as_str())];
        let page = visitor
            .send(&form.action, &origin, Some(&body))?
            .with_status(200)?
            .body;
        ensure!(
            page.contains("2 of 4 failed") && page.contains("delete protection"),
            "{page}"
        );
    }
    cloud.until("only the protected one is left", || {
        let left = names(visitor, "/instances", "spare-")?;
        ensure!(left == ["spare-2"], "{left:?}");
        Ok(())
    })
}

#[test]
#[ignore = "suite site"]
fn lists_sort_search_and_change_several_rows() -> Result<()> {
    let cloud = &containers(1)?;
    ctl(
        cloud,
        "launch micro-container --name web --count 3 --wait running",
    )?;
    let login = &Login::create(cloud, "ada", "member", &[])?;
    let member = &Visitor::logged_in(cloud, login)?;
    each_selected_row_gets_its_result(cloud, login)?;
    a_deletion_of_which_rows_fail_can_be_repeated(cloud, member)?;
    ctl(cloud, "sleep web-2")?;
    assert_eq!(names(member, "/instances?state=asleep", "web-")?, ["web-2"]);
    a_list_is_sorted_and_searched_across_its_pages(cloud, member)?;
    only_an_operator_finds_another_project_s_port(cloud, member)
}
