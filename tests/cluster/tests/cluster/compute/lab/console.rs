//! The console's pages for labs, over plain HTTP requests.

use anyhow::{Context, Result, ensure};
use nube_harness::Cloud;
use reqwest::{Response, Url};

use super::{PAIR, await_pair, inventory};
use crate::changes::{column, ctl, json, text};

const CREATE: &str = "/new-lab";

struct Visitor {
    client: reqwest::Client,
    origin: String,
    cookie: String,
}

impl Visitor {
    /// Logs in as a new member of the project `default`.
    async fn log_in(cloud: &Cloud) -> Result<Self> {
        ctl(cloud, "principal create ann")?;
        ctl(cloud, "principal role ann member --project default")?;
        let create = "access-key create --principal ann --role member --project default";
        let key = json(cloud, create)?;

        let ca = reqwest::Certificate::from_pem(&std::fs::read(cloud.dir().join("pki/ca.pem"))?)?;
        let client = reqwest::Client::builder()
            .tls_certs_only([ca])
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none());
        let mut visitor = Self {
            client: client.build()?,
            origin: format!("https://{}", cloud.console_address(1)),
            cookie: String::new(),
        };
        let fields = [("_key", text(&key["token"])?)];
        let response = visitor.submit("/login", &fields).await?;
        let cookie = response.headers().get("set-cookie");
        let cookie = cookie.context("a cookie")?.to_str()?;
        visitor.cookie = String::from_iter(cookie.split(';').next());
        Ok(visitor)
    }

    async fn page(&self, path: &str) -> Result<String> {
        let request = self.client.get(format!("{}{path}", self.origin));
        let response = request.header("cookie", &self.cookie).send().await?;
        ensure!(response.status() == 200, "{path}: {}", response.status());
        Ok(response.text().await?)
    }

    /// Sends the fields with the hidden ones of the page's last form.
    async fn submit(&self, path: &str, fields: &[(&str, &str)]) -> Result<Response> {
        let page = self.page(path).await?;
        self.submit_from(&page, path, fields).await
    }

    async fn submit_from(
        &self,
        page: &str,
        path: &str,
        fields: &[(&str, &str)],
    ) -> Result<Response> {
        let hidden = ["_request", "_token"].into_iter().filter_map(|name| {
            let (_, rest) = page.rsplit_once(&format!("name=\"{name}\" value=\""))?;
            Some((name, rest.split('"').next()?))
        });
        let encoded = Url::parse_with_params(&self.origin, hidden.chain(fields.iter().copied()))?;
        let request = self
            .client
            .post(format!("{}{path}", self.origin))
            .header("cookie", &self.cookie)
            .header("origin", &self.origin)
            .header("content-type", "application/x-www-form-urlencoded")
            .body(String::from_iter(encoded.query()));
        Ok(request.send().await?)
    }

    async fn preview(&self, file: &str) -> Result<String> {
        let fields = [("name", "pasted"), ("files", file), ("_preview", "on")];
        let response = self.submit(CREATE, &fields).await?.error_for_status()?;
        Ok(response.text().await?)
    }
}

/// Needs the lab `pair`.
pub fn draws_and_plans(cloud: &Cloud) -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let visitor = Visitor::log_in(cloud).await?;
        the_drawing_leads_to_each_terminal_and_cable(cloud, &visitor).await?;
        the_form_shows_the_plan_or_the_line_of_the_error(cloud, &visitor).await?;
        no_snapshot_is_offered_without_quota(cloud, &visitor).await
    })
}

async fn no_snapshot_is_offered_without_quota(cloud: &Cloud, visitor: &Visitor) -> Result<()> {
    const REASON: &str = "quota allows no snapshots";
    for (limit, is_disabled) in [(0, true), (50, false)] {
        ctl(cloud, &format!("project quota default --images {limit}"))?;
        for path in ["/labs/pair", "/instances/pair-pc/backups"] {
            let page = visitor.page(path).await?;
            assert_eq!(page.contains(REASON), is_disabled, "{path}: {page}");
        }
    }
    Ok(())
}

async fn the_drawing_leads_to_each_terminal_and_cable(
    cloud: &Cloud,
    visitor: &Visitor,
) -> Result<()> {
    let page = visitor.page("/labs/pair").await?;
    let (_, rest) = page.split_once("Drawing of pair").context("a drawing")?;
    let (drawing, _) = rest.split_once("</svg>").context("its end")?;
    for instance in await_pair(cloud)? {
        let cables = column(&instance["interfaces"], "name").into_iter();
        let unplugs = cables.map(|name| format!("cables/{name}/unplug"));
        for target in unplugs.chain(["terminal".to_owned()]) {
            let path = format!("/instances/{}/{target}", text(&instance["id"])?);
            ensure!(drawing.contains(&format!("{path}\"")), "{path}: {drawing}");
            visitor.page(&path).await?;
        }
    }
    Ok(())
}

async fn the_form_shows_the_plan_or_the_line_of_the_error(
    cloud: &Cloud,
    visitor: &Visitor,
) -> Result<()> {
    const PRICE: &str = "an hour, without VAT";
    let before = inventory(cloud)?;
    let planned = visitor.preview(PAIR).await?;
    ensure!(
        planned.contains("2 servers and 2 segments") && planned.contains(PRICE),
        "{planned}"
    );

    // The empty first line counts, and the page must not take the key for markup.
    let mistyped = format!("\n{}", PAIR.replace("start", "'<marquee>'"));
    let refused = visitor.preview(&mistyped).await?;
    ensure!(
        refused.contains("line 10: unknown field") && !refused.contains(PRICE),
        "{refused}"
    );
    ensure!(!refused.contains("<marquee>"), "{refused}");
    assert_eq!(inventory(cloud)?, before);

    let fields = [("name", "pasted"), ("files", PAIR)];
    let form = visitor.page(CREATE).await?;
    for submission in ["first", "repeated"] {
        let response = visitor.submit_from(&form, CREATE, &fields).await?;
        assert_eq!(response.status(), 303, "{submission}");
    }
    let taken = visitor.submit(CREATE, &fields).await?.text().await?;
    ensure!(taken.contains("A lab of this name exists"), "{taken}");
    let lab = json(cloud, "lab show pasted")?;
    assert_eq!(column(&lab["servers"], "name"), ["pc", "router"]);
    Ok(())
}
