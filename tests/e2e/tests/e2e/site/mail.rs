//! Mail waits in the replicated state until a server takes it.

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl, run};

use super::mailbox::Mailbox;
use super::{SIZE, curl, kill_leader};

const INVITED: &str = "ada@example.com";

#[test]
#[ignore = "suite customers"]
fn an_invitation_outlives_an_outage_and_the_leader() -> Result<()> {
    let (cloud, mut mailbox) = (Cloud::up_bare(SIZE)?, Mailbox::start()?);
    let url = format!("https://{}", cloud.console_address(1));
    cloud.ctl(&["site", "set", "--name", "Wölkchen", "--url", &url])?;
    cloud.ctl(&[
        "site",
        "mail",
        &mailbox.url(),
        "--from",
        "cloud@example.com",
    ])?;
    mailbox.stop();
    cloud.ctl(&["invite", INVITED, "--role", "member"])?;
    cloud.until("the cause is listed", || {
        let cause = text(&cloud.json(&["mail", "list"])?["mail"][0], "last_error")?;
        ensure!(
            cause.contains(&mailbox.url()) && cause.contains("refused"),
            "{cause}"
        );
        Ok(())
    })?;

    kill_leader(&cloud)?;
    mailbox.listen()?;
    let letter = mailbox.wait(INVITED, "invitation to Wölkchen")?;
    ensure!(letter.pdf.is_empty(), "an invitation has an attachment");
    cloud.until("no mail waits", || {
        let listed = cloud.json(&["mail", "list"])?;
        ensure!(listed["mail"][0].is_null(), "{listed}");
        Ok(())
    })?;

    cloud.start()?;
    let link = letter.body.lines().find(|it| it.starts_with(&url));
    let link = link.with_context(|| letter.body.clone())?;
    cloud.until("the link opens", || {
        let page = run(curl(&cloud.dir().join("pki/ca.pem")).args(["--fail", link]))?.ok()?;
        ensure!(page.contains(INVITED), "{page}");
        Ok(())
    })
}
