//! A VM's screen in Chromium, and the forms for its CD drives and for rescue.

use anyhow::Result;
use nube_e2e::browser::Browser;
use nube_e2e::foreign::{self, Guest, WITH_TABLETS};
use nube_e2e::web::{Login, Visitor, listener};
use nube_harness::foreign::{Loader, greeter_disc, small_disk};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl, Size};

use super::log_in;

const CANVAS: &str = "#terminal canvas";
const IS_CONNECTED: &str = "document.querySelector('#terminal-state[data-state=connected]')";
const SHOWS_MENU: &str = "[...document.querySelectorAll('#terminal canvas')].some(it => {
    const pixel = it.getContext('2d').getImageData(it.width / 2, it.height / 2, 1, 1).data;
    return pixel[0] < 30 && pixel[1] < 30 && pixel[2] > 140;
})";
/// WebDriver's code for the key.
const DOWN: &str = "\u{e015}";

#[test]
#[ignore = "suite compute"]
fn chromium_chooses_a_boot_entry_types_and_clicks() -> Result<()> {
    let cloud = &foreign::cloud(2)?;
    foreign::import(cloud, &small_disk(Loader::Menu, WITH_TABLETS)?, "menu")?;
    foreign::launch(cloud, "vm", "menu --disk-bus virtio --network-card virtio")?;
    let login = Login::create(cloud, "alice", "member", &[])?;
    let browser = &Browser::start(cloud, &listener(cloud, 1))?;
    browser.open("/")?;
    log_in(browser, &login)?;
    browser.open("/instances/vm")?;
    browser.wait_until("document.querySelector('img.thumbnail').naturalWidth")?;
    browser.click("a[href$='/screen']")?;
    browser.wait_until(SHOWS_MENU)?;
    browser.click(CANVAS)?;
    browser.enter(DOWN)?;
    let guest = Guest::booted(cloud, "vm")?;
    guest.run("grep entry=second /proc/cmdline")?;

    guest.wait_for("desktop", "QEMU Virtio Tablet")?;
    browser.enter("touch /tmp/typed")?;
    guest.wait_for("ls /tmp/typed", "/tmp/typed")?;
    browser
        .script("document.querySelector('#screen-text').value = 'echo A_$((6*7)) >/tmp/pasted'")?;
    browser.click("#screen-type")?;
    guest.wait_for("grep -c /tmp/pasted /dev/vcs1", "1")?;
    browser.click_at(CANVAS, 25, 75)?;
    guest.wait_for("last-click", "25 75")?;
    browser.enter("")?;
    guest.wait_for("cat /tmp/pasted", "A_42")?;

    foreign::move_away(cloud, "vm", &[])?;
    cloud.until("a click arrives on the other host", || {
        browser.click_at(CANVAS, 60, 40)?;
        guest.run("last-click | grep -x '60 40'")
    })?;
    browser.wait_until(&format!("!{SHOWS_MENU}"))?;
    browser.click("#screen-ctrl-alt-del")?;
    browser.wait_until(&format!("{SHOWS_MENU} && {IS_CONNECTED}"))?;
    browser.click("#terminal-enlarge")?;
    browser.wait_until("document.querySelector('.large canvas, :fullscreen canvas')")?;
    assert_eq!(browser.errors()?, Vec::<String>::new());

    cloud.ctl(&["access-key", "delete", &login.key_id])?;
    browser.wait_until(&format!("!{IS_CONNECTED}"))
}

#[test]
#[ignore = "suite compute"]
fn a_member_sees_a_thumbnail_boots_a_disc_and_rescues() -> Result<()> {
    let cloud = &Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    foreign::import_disc(cloud, &greeter_disc()?, "greeter")?;
    let id = text(&nube_e2e::launch(cloud, "vm", &["--cold"])?, "id")?;
    let page = format!("/instances/{id}");
    let member = Visitor::logged_in(cloud, &Login::create(cloud, "alice", "member", &[])?)?;
    let reader = Visitor::logged_in(cloud, &Login::create(cloud, "reader", "viewer", &[])?)?;
    for (visitor, status) in [(&member, 200), (&reader, 403)] {
        let details = visitor.get(&page)?.with_status(200)?.body;
        assert_eq!(details.contains("screenshot.png"), status == 200);
        visitor
            .get(&format!("{page}/screenshot.png"))?
            .with_status(status)?;
    }

    let submit = |action: &str, image: Option<&str>| {
        let mut form = member.form(&format!("{page}/{action}"))?;
        if let Some(image) = image {
            form = form.with("image", image);
        }
        member.submit(&form)?.with_status(303)?;
        cloud.json(&["show", "vm"])
    };
    assert_eq!(
        submit("rescue", Some("micro"))?["rescue_image_name"],
        "micro"
    );
    let mark =
        "mkdir -p /tmp/disk && mount -t ext4 /dev/vdb /tmp/disk && touch /tmp/disk/mark && sync";
    cloud.until("the rescue system runs", || cloud.ssh("vm", &[mark]))?;
    submit("unrescue", None)?;
    cloud.until("the VM's own system runs", || {
        cloud.ssh("vm", &["ls /mark"])
    })?;

    let inserted = submit("cd/1/insert", Some("greeter"))?;
    assert_eq!(inserted["cd_drives"][0]["image_name"], "greeter");
    submit("cd/1/boot", None)?;
    foreign::prints(cloud, "vm", "booted-from-disc")?;
    assert_ne!(
        submit("cd/1/eject", None)?["cd_drives"][0]["image_name"],
        "greeter"
    );
    Ok(())
}
