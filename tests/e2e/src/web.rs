//! Uses the web console over plain HTTP requests, without a browser.

pub mod html;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, PATIENCE, eventually};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ureq::http::{HeaderMap, Request, Response};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Body};

/// The crawl also follows the link that downloads all files of a guest's backup.
const BODY_BYTES_MAX: u64 = 256 << 20;

/// The access key of a new principal.
pub struct Login {
    pub key_id: String,
    pub token: String,
    /// A file for `cloudctl --config`, with every controller.
    pub config: String,
}

impl Login {
    /// `scope` is `--cluster`, `--project NAME`, or empty for the test's own project.
    pub fn create(cloud: &Cloud, name: &str, role: &str, scope: &[&str]) -> Result<Self> {
        let file = cloud.scratch().join(name).display().to_string();
        let token_file = format!("{file}.token");
        let config = format!("{file}.toml");
        cloud.ctl(&["principal", "create", name])?;
        cloud.ctl(&[&["principal", "role", name, role], scope].concat())?;
        let create = ["access-key", "create", "--principal", name, "--role", role];
        cloud.ctl(&[&create[..], scope, &["--save", &token_file]].concat())?;
        let operator = fs::read_to_string(cloud.dir().join("client.toml"))?;
        let (_, endpoints) = operator.split_once("endpoints = [").context("endpoints")?;
        let (endpoints, _) = endpoints.split_once(']').context("their end")?;
        let ca = cloud.dir().join("pki/ca.pem");
        let files = format!("ca = {ca:?}\ntoken_file = {token_file:?}");
        fs::write(&config, format!("endpoints = [{endpoints}]\n{files}\n"))?;
        let token = fs::read_to_string(token_file)?.trim().to_owned();
        Ok(Self {
            key_id: token.split('.').nth(1).context("a key id")?.to_owned(),
            token,
            config,
        })
    }
}

/// A running `cloudctl web`, killed on drop.
pub struct Loopback {
    child: Child,
    pub origin: String,
    /// The path and query that log in, once.
    pub entry: String,
}

impl Loopback {
    pub fn start(cloud: &Cloud, login: &Login) -> Result<Self> {
        let web = ["--config", &login.config, "web", "--no-open"];
        let out = cloud.scratch().join("web.out");
        let mut command = cloud.command(&web)?;
        command.stdin(Stdio::null()).stdout(fs::File::create(&out)?);
        let mut web = Self {
            child: command.spawn()?,
            origin: String::new(),
            entry: String::new(),
        };
        (web.origin, web.entry) = eventually("it prints its URL", PATIENCE, || {
            let text = fs::read_to_string(&out)?;
            let (url, _) = text.split_once('\n').context("no whole line")?;
            let (origin, entry) = url.split_at(url.find("/login").context("no login URL")?);
            Ok((origin.to_owned(), entry.to_owned()))
        })?;
        Ok(web)
    }
}

impl Drop for Loopback {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("`cloudctl web` was not stopped: {error}");
        }
    }
}

/// The origin of a controller's listener. Controllers count from 1.
pub fn listener(cloud: &Cloud, controller: u16) -> String {
    format!("https://{}", cloud.console_address(controller))
}

pub struct Reply {
    pub status: u16,
    pub headers: HeaderMap,
    pub body: String,
}

impl Reply {
    /// Empty if absent.
    pub fn header(&self, name: &str) -> &str {
        let value = self
            .headers
            .get(name)
            .and_then(|header| header.to_str().ok());
        value.unwrap_or_default()
    }

    pub fn with_status(self, status: u16) -> Result<Self> {
        let actual = self.status;
        let body = &self.body;
        ensure!(actual == status, "{actual} instead of {status}: {body}");
        Ok(self)
    }

    /// The last form on the page, with its text fields and hidden fields.
    pub fn form(&self) -> Result<Form> {
        let (_, form) = self.body.rsplit_once("<form").context("no form")?;
        Form::parse(&format!("<form{form}"))
    }
}

#[derive(Debug, Clone)]
pub struct Form {
    pub action: String,
    pub fields: BTreeMap<String, String>,
}

impl Form {
    /// The first form in the markup.
    pub fn parse(markup: &str) -> Result<Self> {
        let (markup, _) = markup.split_once("</form>").context("no form")?;
        let action = html::tags(markup, "form").find_map(|form| form.get("action"));
        let inputs = html::tags(markup, "input")
            .filter_map(|input| Some((input.get("name")?, input.get("value").unwrap_or_default())));
        let areas = html::tags(markup, "textarea")
            .filter_map(|area| Some((area.get("name")?, area.text().trim().to_owned())));
        Ok(Self {
            action: action.context("no action")?,
            fields: inputs.chain(areas).collect(),
        })
    }

    pub fn with(&self, name: &str, value: &str) -> Self {
        let mut form = self.clone();
        form.fields.insert(name.to_owned(), value.to_owned());
        form
    }

    pub fn encoded(&self) -> String {
        let pair = |(name, value): (&String, &String)| {
            format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))
        };
        self.fields.iter().map(pair).collect::<Vec<_>>().join("&")
    }
}

/// An HTTP client with one cookie. It trusts only the cluster's CA, and follows no redirect.
#[derive(Clone)]
pub struct Visitor {
    agent: Agent,
    pub origin: String,
    cookie: String,
}

impl Visitor {
    pub fn new(cloud: &Cloud, origin: &str) -> Result<Self> {
        let ca = Certificate::from_pem(&fs::read(cloud.dir().join("pki/ca.pem"))?)?;
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
            .root_certs(RootCerts::from([ca]));
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .proxy(None)
            .max_redirects(0)
            .http_status_as_error(false)
            .timeout_global(Some(PATIENCE));
        Ok(Self {
            agent: config.build().into(),
            origin: origin.to_owned(),
            cookie: String::new(),
        })
    }

    /// At the first controller, which may not know a new key yet.
    pub fn logged_in(cloud: &Cloud, login: &Login) -> Result<Self> {
        let visitor = Self::new(cloud, &listener(cloud, 1))?;
        eventually("the login is accepted", PATIENCE, || {
            let form = visitor.form("/login")?.with("_key", &login.token);
            visitor.with_cookie_of(&visitor.submit(&form)?.with_status(303)?)
        })
    }

    pub fn with_cookie_of(&self, reply: &Reply) -> Result<Self> {
        let cookie = reply.header("set-cookie").split_once(';');
        Ok(Self {
            cookie: cookie.context("no cookie")?.0.to_owned(),
            ..self.clone()
        })
    }

    /// The same cookie at another address.
    pub fn at(&self, origin: String) -> Self {
        Self {
            origin,
            ..self.clone()
        }
    }

    pub fn get(&self, path: &str) -> Result<Reply> {
        self.send(path, &[], None)
    }

    pub fn form(&self, path: &str) -> Result<Form> {
        self.get(path)?.with_status(200)?.form()
    }

    pub fn submit(&self, form: &Form) -> Result<Reply> {
        let origin = [("origin", self.origin.as_str())];
        self.send(&form.action, &origin, Some(&form.encoded()))
    }

    /// A POST if there is a body.
    pub fn send(&self, path: &str, headers: &[(&str, &str)], body: Option<&str>) -> Result<Reply> {
        let (head, mut body) = self.open(path, headers, body)?.into_parts();
        let bytes = body.with_config().limit(BODY_BYTES_MAX).read_to_vec()?;
        Ok(Reply {
            status: head.status.as_u16(),
            headers: head.headers,
            body: String::from_utf8_lossy(&bytes).into_owned(),
        })
    }

    /// Opens an event stream, and returns the id of its first change.
    pub fn first_change(&self, path: &str, headers: &[(&str, &str)]) -> Result<u64> {
        let response = self.open(path, headers, None)?;
        ensure!(response.status() == 200, "{}", response.status());
        for line in BufReader::new(response.into_body().into_reader()).lines() {
            if let Some(id) = line?.strip_prefix("id:") {
                return Ok(id.trim().parse()?);
            }
        }
        anyhow::bail!("the stream ended without a change")
    }

    fn open(
        &self,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&str>,
    ) -> Result<Response<Body>> {
        let url = format!("{}{path}", self.origin);
        let mut request = Request::builder().uri(&url).header("cookie", &self.cookie);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = match body {
            None => self.agent.run(request.body(())?),
            Some(body) => {
                let request = request.header("content-type", "application/x-www-form-urlencoded");
                self.agent.run(request.method("POST").body(body)?)
            }
        };
        response.context(url)
    }
}
