//! Forged, repeated and oversized forms, other origins, and logins that end. All checks share one
//! cluster, and use the form that adds an SSH key.

use anyhow::{Context, Result, ensure};
use nube_e2e::web::{Form, Login, Loopback, Visitor, html, listener};
use nube_harness::storage::text;
use nube_harness::{Cloud, PATIENCE, eventually};

use super::{THREE_CONTROLLERS, ctl, new_public_key};

const ADD: &str = "/ssh-keys/add";
const FORM_BYTES_MAX: usize = 512 << 10;

fn filled(cloud: &Cloud, visitor: &Visitor, name: &str) -> Result<Form> {
    let form = visitor.form(ADD)?.with("name", name);
    Ok(form.with("public_key", &new_public_key(cloud, name)?))
}

/// How often the audit log has a change to a resource of this name.
fn changes_to(cloud: &Cloud, name: &str) -> Result<usize> {
    let list = cloud.json(&["events", "--all-projects", "--last", "1000"])?;
    let events = list["events"].as_array().context("events")?.iter();
    Ok(events
        .filter(|event| event["resource_name"] == name)
        .count())
}

fn log_out(visitor: &Visitor) -> Result<()> {
    let logout = Form::parse(&visitor.get("/ssh-keys")?.with_status(200)?.body)?;
    assert_eq!(logout.action, "/logout");
    visitor
        .submit(&logout.with("_token", "0"))?
        .with_status(403)?;
    visitor.get("/ssh-keys")?.with_status(200)?;
    let reply = visitor.submit(&logout)?.with_status(303)?;
    assert!(reply.header("set-cookie").contains("Max-Age=0;"));
    Ok(())
}

#[test]
#[ignore = "CI"]
fn bad_requests_change_nothing_and_nothing_happens_twice() -> Result<()> {
    let cloud = &Cloud::up_bare(THREE_CONTROLLERS)?;
    let login = &Login::create(cloud, "alice", "member", &[])?;
    let visitor = &Visitor::logged_in(cloud, login)?;
    only_a_key_gets_a_cookie(cloud, login)?;
    a_forged_token_is_refused(cloud, visitor, login)?;
    another_origin_is_refused(cloud, visitor)?;
    an_oversized_form_is_refused(cloud, visitor)?;
    a_form_repeated_at_every_controller_has_one_effect(cloud, visitor)?;
    another_project_cannot_be_changed(cloud, visitor)?;
    a_cookie_is_useless_after_logout(cloud, login)?;
    a_form_outlives_its_login(cloud, login)?;
    cloudctl_web_admits_one_browser(cloud, login)?;
    events_resume_at_another_controller(cloud, visitor)
}

fn only_a_key_gets_a_cookie(cloud: &Cloud, login: &Login) -> Result<()> {
    let visitor = Visitor::new(cloud, &listener(cloud, 1))?;
    let form = visitor.get("/ssh-keys")?.with_status(401)?.form()?;
    let (start, secret) = login.token.rsplit_once('.').context("a secret")?;
    let wrong = format!("{start}.{}", secret.chars().rev().collect::<String>());
    let refused = visitor.submit(&form.with("_key", &wrong))?;
    let refused = refused.with_status(401)?;
    assert_eq!(refused.header("set-cookie"), "");
    assert!(!refused.body.contains(&wrong));

    let reply = visitor.submit(&form.with("_key", &login.token))?;
    assert_eq!(reply.header("location"), "/ssh-keys");
    let cookie = reply.header("set-cookie");
    assert!(cookie.starts_with("__Host-") && !cookie.contains(secret));
    let flags: Vec<&str> = cookie.split("; ").skip(1).collect();
    for flag in ["Secure", "HttpOnly", "SameSite=Lax", "Path=/"] {
        assert!(flags.contains(&flag), "{flag} is not in {flags:?}");
    }
    let seconds = flags.iter().find_map(|flag| flag.strip_prefix("Max-Age="));
    assert!((1..=12 * 3600).contains(&seconds.context("Max-Age")?.parse::<u32>()?));
    Ok(())
}

fn a_forged_token_is_refused(cloud: &Cloud, visitor: &Visitor, login: &Login) -> Result<()> {
    let form = filled(cloud, visitor, "forged")?;
    let signed_like = |other: Form| {
        let form = form.with("_token", &other.fields["_token"]);
        form.with("_request", &other.fields["_request"])
    };
    for forged in [
        form.with("_token", ""),
        form.with("_token", &"0".repeat(64)),
        form.with("_request", &"0".repeat(32)),
        signed_like(visitor.form("/ssh-keys/generate")?),
        signed_like(Visitor::logged_in(cloud, login)?.form(ADD)?),
    ] {
        visitor.submit(&forged)?.with_status(403)?;
    }
    let as_query = format!("{ADD}?{}", form.encoded());
    visitor.get(&as_query)?.with_status(200)?;
    assert_eq!(changes_to(cloud, "forged")?, 0);
    Ok(())
}

fn another_origin_is_refused(cloud: &Cloud, visitor: &Visitor) -> Result<()> {
    let form = filled(cloud, visitor, "foreign")?.encoded();
    let upgrade = [
        ("connection", "upgrade"),
        ("upgrade", "websocket"),
        ("sec-websocket-version", "13"),
        ("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA=="),
    ];
    let other_port = listener(cloud, 2);
    let plain = visitor.origin.replace("https", "http");
    let origins = ["https://example.org", "null", &other_port, &plain];
    let origins = origins.map(|origin| vec![("origin", origin)]);
    for origin in origins.into_iter().chain([Vec::new()]) {
        let socket = [&origin[..], &upgrade].concat();
        for reply in [
            visitor.send(ADD, &origin, Some(&form))?,
            visitor.send("/login", &origin, Some(""))?,
            visitor.send("/instances/web/terminal/socket", &socket, None)?,
        ] {
            let reply = reply.with_status(403).context(format!("{origin:?}"))?;
            assert!(reply.body.contains("another site"), "{}", reply.body);
        }
    }
    assert_eq!(changes_to(cloud, "foreign")?, 0);
    Ok(())
}

fn an_oversized_form_is_refused(cloud: &Cloud, visitor: &Visitor) -> Result<()> {
    let form = filled(cloud, visitor, "large")?.encoded() + "&more=";
    let too_long = form.clone() + &"x".repeat(FORM_BYTES_MAX + 1 - form.len());
    let too_many = form + &"&more=".repeat(1_000);
    for body in [too_long, too_many] {
        let headers = [("origin", &*visitor.origin), ("connection", "close")];
        visitor.send(ADD, &headers, Some(&body))?.with_status(413)?;
    }
    assert_eq!(changes_to(cloud, "large")?, 0);
    Ok(())
}

fn a_form_repeated_at_every_controller_has_one_effect(
    cloud: &Cloud,
    visitor: &Visitor,
) -> Result<()> {
    let form = filled(cloud, visitor, "once")?;
    for controller in [1, 1, 2, 3] {
        let there = visitor.at(listener(cloud, controller));
        there.submit(&form)?.with_status(303)?;
    }
    let edited = visitor.submit(&form.with("name", "twice"))?.body;
    assert!(edited.contains("already submitted"), "{edited}");
    assert_eq!(changes_to(cloud, "once")?, 1);
    assert_eq!(changes_to(cloud, "twice")?, 0);
    Ok(())
}

/// The crawl checks that none of its pages can be read.
fn another_project_cannot_be_changed(cloud: &Cloud, visitor: &Visitor) -> Result<()> {
    ctl(cloud, "project create zebra")?;
    let form = filled(cloud, visitor, "intruder")?;
    let owner = Login::create(cloud, "bob", "member", &["--project", "zebra"])?;
    let owner = Visitor::logged_in(cloud, &owner)?;
    owner
        .submit(&filled(cloud, &owner, "theirs")?)?
        .with_status(303)?;
    let key = cloud.json(&["--project", "zebra", "ssh-key", "show", "theirs"])?;
    let revoke = format!("/ssh-keys/{}/revoke", text(&key, "id")?);
    let add_there = Form {
        action: format!("/p/zebra{ADD}"),
        ..form
    };
    let in_project = owner.form(&format!("/p/zebra{revoke}"))?;
    for form in [add_there, owner.form(&revoke)?, in_project] {
        let reply = visitor.submit(&form)?;
        assert!([403, 404].contains(&reply.status), "{}", reply.body);
        assert!(!reply.body.contains("theirs"), "{}", reply.body);
    }
    assert_eq!(changes_to(cloud, "intruder")?, 0);
    assert_eq!(changes_to(cloud, "theirs")?, 1);
    Ok(())
}

fn a_cookie_is_useless_after_logout(cloud: &Cloud, login: &Login) -> Result<()> {
    let visitor = Visitor::logged_in(cloud, login)?;
    let other_session = Visitor::logged_in(cloud, login)?;
    log_out(&visitor.at(listener(cloud, 2)))?;
    for origin in (1..=3).map(|number| listener(cloud, number)) {
        // A read there first, so that this controller has applied the logout.
        let other = other_session.at(origin.clone());
        other.get("/ssh-keys")?.with_status(200)?;
        visitor.at(origin).get("/ssh-keys")?.with_status(401)?;
    }
    Ok(())
}

fn a_form_outlives_its_login(cloud: &Cloud, login: &Login) -> Result<()> {
    let visitor = Visitor::logged_in(cloud, login)?;
    let typed = filled(cloud, &visitor, "kept")?;
    log_out(&visitor)?;
    let asked = visitor.submit(&typed)?.with_status(401)?.form()?;
    let mut form = asked.with("_key", &login.token);
    let reply = visitor.submit(&form)?.with_status(307)?;
    let visitor = visitor.with_cookie_of(&reply)?;

    // A browser repeats the POST at the new location.
    form.action = reply.header("location").to_owned();
    let shown = visitor.submit(&form)?.with_status(403)?;
    assert!(!shown.body.contains(&login.token));
    let shown = shown.form()?;
    for name in ["name", "public_key"] {
        assert_eq!(shown.fields[name], typed.fields[name]);
    }
    assert_eq!(changes_to(cloud, "kept")?, 0);
    visitor.submit(&shown)?.with_status(303)?;
    assert_eq!(changes_to(cloud, "kept")?, 1);
    Ok(())
}

fn cloudctl_web_admits_one_browser(cloud: &Cloud, login: &Login) -> Result<()> {
    let web = Loopback::start(cloud, login)?;
    let anonymous = Visitor::new(cloud, &web.origin)?;
    let rebound = web.origin.replace("http://127.0.0.1", "example.org");
    let rebound = [("host", rebound.as_str())];
    anonymous.get("/")?.with_status(401)?;
    anonymous.get("/login?token=0")?.with_status(401)?;
    anonymous
        .send(&web.entry, &rebound, None)?
        .with_status(403)?;
    let visitor = anonymous.with_cookie_of(&anonymous.get(&web.entry)?.with_status(303)?)?;
    anonymous.get(&web.entry)?.with_status(401)?;
    visitor.send("/", &rebound, None)?.with_status(403)?;
    log_out(&visitor)?;
    visitor.get("/")?.with_status(401).map(drop)
}

fn events_resume_at_another_controller(cloud: &Cloud, visitor: &Visitor) -> Result<()> {
    let page = visitor.get("/ssh-keys")?.with_status(200)?.body;
    let content = html::tags(&page, "div").find(|tag| tag.get("data-events").is_some());
    let attribute = |name| content.and_then(|tag| tag.get(name)).context(name);
    let events = attribute("data-events")?;
    let revision = attribute("data-revision")?;
    let events = format!("{events}&after={revision}");
    let add = |name| {
        ctl(cloud, &format!("ssh-key generate {name}"))?;
        let key = cloud.json(&["ssh-key", "show", name])?;
        anyhow::Ok(text(&key, "revision")?.parse::<u64>()?)
    };
    let first = add("first")?;
    let seen = visitor.first_change(&events, &[])?;
    ensure!(seen >= first, "{seen} is before {first}");

    cloud.process("controller-1")?.kill()?;
    let missed = add("missed")?;
    let there = visitor.at(listener(cloud, 2));
    let seen = seen.to_string();
    let resumed = eventually("the stream resumes", PATIENCE, || {
        there.first_change(&events, &[("last-event-id", &seen)])
    })?;
    ensure!(resumed >= missed, "{resumed} is before {missed}");
    Ok(())
}
