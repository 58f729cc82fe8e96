//! Actions on a member of the tenant, on an access key, and on mail.

use anyhow::{Context, Result, ensure};
use nube_e2e::web::{Form, Login, Reply, Visitor, listener};
use nube_harness::storage::text;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::check::{until, values};
use super::world::World;
use crate::site::site::mailbox::Mailbox;

/// A controller allows ten attempts at this person's password, and then one per minute.
const EMAIL: &str = "ada@example.com";
const ACCOUNT: &str = "/p/tenant/account";

#[derive(Clone)]
pub struct Person {
    password: String,
    pub browser: Visitor,
    pub cookie: String,
}

pub fn person(world: &World) -> Result<Person> {
    world.person.clone().context("nobody has joined")
}

fn mailbox(world: &mut World) -> Result<&mut Mailbox> {
    world.mailbox.as_mut().context("no mail server")
}

fn anonymous(world: &World) -> Result<Visitor> {
    Visitor::new(&world.cloud, &listener(&world.cloud, 1))
}

/// Retries only the page, which a restarted controller may not serve yet. A link works once.
fn submit(world: &World, browser: &Visitor, path: &str, fields: &[(&str, &str)]) -> Result<Reply> {
    world.comment(&format!("# in the web console: {path} with {fields:?}"));
    let mut form = until(path, || browser.form(path))?;
    for (field, value) in fields {
        form = form.with(field, value);
    }
    browser.submit(&form)
}

/// `path` is the login page or a link.
fn enter_password(world: &World, path: &str, password: &str) -> Result<Reply> {
    let fields = [("_email", EMAIL), ("_password", password)];
    submit(world, &anonymous(world)?, path, &fields)
}

fn log_in(world: &mut World, path: &str, password: String) -> Result<()> {
    let reply = enter_password(world, path, &password)?.with_status(303)?;
    let cookie = reply.header("set-cookie").split_once(';');
    world.person = Some(Person {
        password,
        browser: anonymous(world)?.with_cookie_of(&reply)?,
        cookie: cookie.context("a cookie")?.0.to_owned(),
    });
    check(world)
}

fn link_in(message: &str) -> Result<String> {
    let at = message.find("/login/link?").context(message.to_owned())?;
    let link = message[at..]
        .chars()
        .take_while(|character| !character.is_whitespace());
    Ok(link.collect())
}

fn is_closed(world: &World, link: &str) -> Result<()> {
    let status = anonymous(world)?.get(link)?.status;
    ensure!((400..500).contains(&status), "{link} answers {status}");
    Ok(())
}

fn accept(world: &mut World, message: &str) -> Result<()> {
    let link = link_in(message)?;
    let password = world.fresh("a long password ");
    log_in(world, &link, password)?;
    is_closed(world, &link)
}

/// Checks that the person's login and the rotated key still work.
pub fn check(world: &World) -> Result<()> {
    if let Some(person) = &world.person {
        let page = until("the login works", || {
            person.browser.get(ACCOUNT)?.with_status(200)
        })?;
        ensure!(page.body.contains(EMAIL), "{}", page.body);
    }
    if let Some(config) = &world.model.key_config {
        until("the rotated key works", || {
            world.look(&format!("--config {config} list"))?.ok()
        })?;
    }
    Ok(())
}

/// Sets up the mail server and the person that the other actions need.
pub fn join(world: &mut World) -> Result<()> {
    let url = world.mailbox.insert(Mailbox::start()?).url();
    world.admin(&format!("site mail {url} --from cloud@example.com"))?;
    world.ok(&format!("invite {EMAIL}"))?;
    let letter = mailbox(world)?.wait(EMAIL, "Your invitation")?;
    accept(world, &letter.body)
}

/// After a restore, the password works only once the operator has confirmed the person.
pub fn confirm(world: &mut World) -> Result<()> {
    let password = person(world)?.password;
    let page = enter_password(world, "/login", &password)?.with_status(401)?;
    ensure!(page.body.contains("yet to confirm"), "{}", page.body);
    world.ok(&format!("user confirm {EMAIL}"))?;
    log_in(world, "/login", password)
}

pub fn cancel_invitation(world: &mut World) -> Result<()> {
    let link = link_in(&world.ok("invite bob@example.com --print")?)?;
    until("the link opens", || anonymous(world)?.form(&link))?;
    world.ok("user remove bob@example.com")?;
    let open = values(world, "user invitations", "invitations", "email")?;
    ensure!(open.is_empty(), "{open:?}");
    is_closed(world, &link)
}

pub fn change_password(world: &mut World) -> Result<()> {
    let old = person(world)?;
    let new = world.fresh("a long password ");
    let fields = [
        ("password", old.password.as_str()),
        ("new_password", new.as_str()),
    ];
    submit(world, &old.browser, &format!("{ACCOUNT}/password"), &fields)?.with_status(303)?;
    enter_password(world, "/login", &old.password)?.with_status(401)?;
    log_in(world, "/login", new)
}

/// Resets the password with a printed link, and then with a mailed one.
pub fn reset_password(world: &mut World) -> Result<()> {
    let old = person(world)?;
    let printed = world.ok(&format!("user reset {EMAIL}"))?;
    accept(world, &printed)?;
    until("the old login has ended", || {
        old.browser.get(ACCOUNT)?.with_status(401)
    })?;
    submit(
        world,
        &anonymous(world)?,
        "/login/reset",
        &[("_email", EMAIL)],
    )?
    .with_status(200)?;
    let letter = mailbox(world)?.wait(EMAIL, "Reset your password")?;
    accept(world, &letter.body)?;
    let password = person(world)?.password;
    log_in(world, "/login", password)
}

/// Polls as `cloudctl login URL` does. That command would change the test's current context.
pub fn log_in_terminal(world: &mut World) -> Result<()> {
    let secret = world.fresh("secret-");
    let code = format!(
        "{:016x}",
        u64::from_be_bytes(Sha256::digest(&secret)[..8].try_into()?)
    );
    let poll = Form {
        action: "/login/terminal".to_owned(),
        fields: [("secret".to_owned(), secret)].into(),
    };
    let terminal = anonymous(world)?;
    let browser = person(world)?.browser;
    terminal.submit(&poll)?.with_status(202)?;
    let fields = [("code", code.as_str())];
    submit(world, &browser, &format!("{ACCOUNT}/terminal"), &fields)?.with_status(303)?;
    let reply = until("the terminal is logged in", || {
        terminal.submit(&poll)?.with_status(200)
    })?;
    let login: Value = serde_json::from_str(&reply.body)?;
    ensure!(login["project"] == "tenant", "{}", login["project"]);
    // An approval works once.
    terminal.submit(&poll)?.with_status(202).map(drop)
}

pub fn rotate_key(world: &mut World) -> Result<()> {
    let name = world.fresh("member-");
    let old = Login::create(&world.cloud, &name, "member", &["--project", "tenant"])?;
    world.model.key_config = Some(old.config.clone());
    check(world)?;
    let file = world.file(&format!("{name}.token"));
    world.ok(&format!(
        "access-key rotate {} --save {file}.new",
        old.key_id
    ))?;
    until("the old key is refused", || {
        world
            .look(&format!("--config {} list", old.config))?
            .refused(7)
    })?;
    std::fs::rename(format!("{file}.new"), file)?;
    check(world)
}

/// Leaves out the tenant's notices, which have no recipient and stay in the list.
fn waiting_mail(world: &World) -> Result<Vec<Value>> {
    let mut all: Vec<Value> = serde_json::from_value(world.json("mail list")?["mail"].take())?;
    all.retain(|mail| mail["project_name"] != "tenant");
    Ok(all)
}

fn no_mail_waits(world: &World) -> Result<()> {
    until("no mail waits", || {
        let all = waiting_mail(world)?;
        ensure!(all.is_empty(), "{all:?}");
        Ok(())
    })
}

fn failed_mail(world: &World, to: &str) -> Result<Value> {
    world.admin(&format!("mail test {to}"))?;
    until("the cause is listed", || {
        let mail = waiting_mail(world)?.pop().context("no mail")?;
        ensure!(text(&mail, "last_error")?.contains("refused"), "{mail}");
        Ok(mail)
    })
}

/// Discards one message and retries another while the mail server is down.
pub fn interrupt_mail(world: &mut World) -> Result<()> {
    no_mail_waits(world)?;
    world.comment("# the mail server stops");
    mailbox(world)?.stop();
    let unwanted = failed_mail(world, "unwanted@example.com")?;
    world.admin(&format!("mail discard {}", text(&unwanted, "id")?))?;
    no_mail_waits(world)?;
    // With the server up, the leader's own next attempt could remove it first.
    let before = failed_mail(world, EMAIL)?;
    world.admin(&format!("mail retry {}", text(&before, "id")?))?;
    let after = waiting_mail(world)?.pop().context("the mail is lost")?;
    ensure!(
        after["next_attempt_ms"] != before["next_attempt_ms"],
        "{after}"
    );
    world.comment("# the mail server starts");
    mailbox(world)?.listen()?;
    mailbox(world)?.wait(EMAIL, "Test message")?;
    no_mail_waits(world)
}
