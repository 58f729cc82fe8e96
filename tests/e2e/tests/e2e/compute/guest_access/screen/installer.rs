//! Debian's unmodified graphical installer is operated through the screen.

use anyhow::Result;
use nube_e2e::screen::Screen;
use nube_e2e::{ctl, foreign};
use nube_harness::foreign::installer_disc;

const PAGE: [u8; 3] = [255, 255, 255];
const SHELL: [u8; 3] = [0, 0, 0];
const ASKS_FOR_LANGUAGE: &str = "INPUT critical localechooser/languagelist";
const ASKS_FOR_LOCATION: &str = "INPUT critical localechooser/shortlist";

#[test]
#[ignore = "suite compute"]
fn a_click_takes_debians_installer_to_its_second_page() -> Result<()> {
    let disc = installer_disc()?;
    let cloud = &foreign::cloud(1)?;
    foreign::import_disc(cloud, &disc, "installer")?;
    ctl(
        cloud,
        "type create m1.setup --vcpus 1 --memory 1G --disk 20G --price 0.01",
    )?;
    foreign::launch(cloud, "vm", "installer --type m1.setup")?;
    let mut screen = Screen::open(cloud, &["vm"])?;
    screen.wait_for(PAGE)?;

    // The installer's log names each page, and its second terminal has a shell.
    screen.vncdo(&["key", "ctrl-alt-f2"])?;
    screen.wait_for(SHELL)?;
    screen.vncdo(&["key", "enter"])?;
    screen.enter("tail -n 200 -f /var/log/syslog >/dev/ttyS0")?;
    foreign::prints(cloud, "vm", ASKS_FOR_LANGUAGE)?;
    screen.vncdo(&["key", "alt-f5"])?;
    screen.wait_for(PAGE)?;
    assert!(!ctl(cloud, "logs vm")?.contains(ASKS_FOR_LOCATION));

    // "Continue" is in the bottom right corner.
    let page = screen.capture()?;
    screen.click(page.width - 60, page.height - 25)?;
    foreign::prints(cloud, "vm", ASKS_FOR_LOCATION)?;
    screen.wait_for(PAGE)
}
