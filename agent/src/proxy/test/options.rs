//! Logins, affinity, spare targets and the servers' protocols.

use nube_proto::v1::ServerProtocol;
use tonic::transport::Channel;

use super::*;
use crate::network::spec::outside::NameOptions;

const NAME_ID: u64 = 0xabc;

impl Bench {
    /// Lets `WEB` lead to these targets, and returns all sites.
    async fn publish(&self, targets: &[&str], options: NameOptions) -> io::Result<Sites> {
        let backends = targets.iter().map(|target| backend(target, "0.0.0.0/0"));
        let site = Site {
            backends: backends.collect(),
            options,
            ..Site::default()
        };
        let before = sites("0.0.0.0/0");
        let after = before.update(WEB.to_owned(), Arc::new(site));
        let admin = Admin::new(&self.directory);
        admin.run_silent(&maps::changes(&before, &after)).await?;
        Ok(after)
    }
}

fn ticket(visit: &str, deadline: u64) -> String {
    let signed = format!("{visit}.{deadline}");
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &VISIT_KEY);
    let mac = ring::hmac::sign(&key, signed.as_bytes());
    format!("{signed}.{}", hex::encode_upper(mac))
}

fn status(arguments: &[&str]) -> io::Result<String> {
    let answer = fetch(arguments)?;
    Ok(answer.split(' ').nth(1).unwrap_or_default().to_owned())
}

#[tokio::test]
#[ignore = "tests/run"]
async fn only_a_visitor_with_a_ticket_gets_in_until_the_visit_ends() {
    with_proxy(async |mut bench| {
        let options = NameOptions {
            login: Some(NAME_ID),
            ..NameOptions::default()
        };
        let sites = bench.publish(&[SERVER], options).await?;
        let url = format!("https://{WEB}");
        let page = fetch(&["--header", "Accept: text/html", &format!("{url}/a?b=c&d")])?;
        let login = format!("https://console.test/names/open?name={WEB}&path=%2Fa%3Fb%3Dc%26d\r");
        assert!(page.contains(&login), "{page}");
        assert_eq!(status(&[&url])?, "401");
        assert_eq!(status(&[&format!("http://{WEB}")])?, "503");

        let now = crate::sleep::now_ms() / 1000;
        let visit = format!("{NAME_ID:x}-key-1-0-{}", now + 3_600);
        let link = |ticket: &str| format!("{url}/.nube/login/{ticket}//evil.test/a?b");
        let good = ticket(&visit, now + 60);
        for bad in [
            ticket(&visit, now - 1),
            ticket(&visit.replace("abc", "abd"), now + 60),
            good.replace("key-1", "key-2"),
            format!("{visit}.{}", now + 60),
        ] {
            assert_eq!(status(&[&link(&bad)])?, "403", "{bad}");
            let cookie = format!("__Host-nube-visit={bad}");
            assert_eq!(status(&["--cookie", &cookie, &url])?, "401", "{bad}");
        }
        assert_eq!(bench.count(" /"), 0);

        let entry = fetch(&[&link(&good)])?;
        let cookie = format!("__Host-nube-visit={}", ticket(&visit, now + 3_600));
        assert!(entry.contains(&format!("{cookie};")), "{entry}");
        assert!(
            entry.contains(&format!("location: {url}//evil.test/a?b\r")),
            "{entry}"
        );
        let echo = fetch(&["--cookie", &format!("a=1; {cookie}; b=2"), &url])?;
        assert!(echo.contains("cookie: a=1; b=2"), "{echo}");
        let last = fetch(&["--cookie", &format!("a=1; {cookie}"), &url])?;
        assert!(last.lines().any(|line| line == "cookie: a=1"), "{last}");
        let behind_quote = fetch(&["--cookie", &format!("size=27\"; {cookie}"), &url])?;
        assert!(behind_quote.contains("cookie: size=27\""), "{behind_quote}");
        let alone = fetch(&["--cookie", &cookie, &url])?;
        assert!(
            alone.contains(" 200") && !alone.contains("cookie:"),
            "{alone}"
        );
        let twice = fetch(&["--cookie", &format!("{cookie}; {cookie}"), &url])?;
        assert!(twice.contains(" 200") && !twice.contains(&visit), "{twice}");

        for (headers, expected) in [
            (format!("Origin: {url}"), "200"),
            (format!("Origin: https://{API}"), "403"),
            ("Origin: https://www.apps.test".to_owned(), "403"),
            ("Origin: null,Sec-Fetch-Site: same-origin".to_owned(), "200"),
            (
                "Sec-Fetch-Site: same-site,Sec-Fetch-Dest: iframe".to_owned(),
                "403",
            ),
            (
                "Sec-Fetch-Site: same-site,Sec-Fetch-Dest: document".to_owned(),
                "200",
            ),
        ] {
            let mut arguments = vec!["--cookie", &cookie, &url];
            arguments.extend(headers.split(',').flat_map(|header| ["--header", header]));
            assert_eq!(status(&arguments)?, expected, "{headers}");
        }

        let mut client = curl(&[
            "--no-buffer",
            "--cookie",
            &cookie,
            &format!("{url}/endless"),
        ]);
        let mut client = client.stdout(Stdio::piped()).spawn()?;
        let mut line = String::new();
        BufReader::new(client.stdout.as_mut().expect("piped")).read_line(&mut line)?;
        assert_eq!(line, "open\n");
        let admin = Admin::new(&bench.directory);
        bench
            .visits
            .end(&admin, &bench.process, &sites, &[visit])
            .await?;
        let timed_out = 28;
        assert_ne!(client.wait()?.code(), Some(timed_out));
        assert_eq!(status(&["--cookie", &cookie, &url])?, "401");
        Ok(())
    })
    .await;
}

#[tokio::test]
#[ignore = "tests/run"]
async fn a_check_of_visits_fails_only_while_its_cause_lasts() {
    with_proxy(async |bench| {
        let now = crate::sleep::now_ms() / 1000;
        let [expired, current] = [now - 1, now + 3_600].map(|end| format!("abc-key-1-0-{end} 1\n"));
        // The running proxy lacks the expired visit, as after a removal whose answer was lost.
        std::fs::write(bench.directory.join("ended.map"), &expired)?;
        std::fs::write(bench.directory.join("visits"), [expired, current].concat())?;
        let mut visits = Visits::load(&bench.directory, "https://console.test")?;
        let admin = Admin::new(&bench.directory);
        let sites = sites("0.0.0.0/0");
        let controllers = Controllers::new();
        let process = &bench.process;

        let removal = visits.check(&admin, process, &sites, &controllers).await;
        let error = removal.expect_err("the entry is gone");
        assert!(error.to_string().contains("del map"), "{error}");
        visits.check(&admin, process, &sites, &controllers).await?;

        // The test's server stands in for a controller that fails every call.
        let server = Channel::from_shared(format!("http://{SERVER}")).expect("a URL");
        controllers.insert(0, server.connect_lazy());
        let call = visits.check(&admin, process, &sites, &controllers).await;
        let error = call.expect_err("it is no controller");
        assert!(error.to_string().contains("no controller"), "{error}");
        Ok(())
    })
    .await;
}

#[tokio::test]
#[ignore = "tests/run"]
async fn a_client_stays_with_its_target() {
    with_proxy(async |bench| {
        let options = NameOptions {
            has_affinity: true,
            ..NameOptions::default()
        };
        let targets = ["127.0.0.1", "127.0.0.2"];
        bench
            .publish(&["127.0.0.1:8080", "127.0.0.2:8080"], options)
            .await?;
        let urls = format!("https://{WEB}/who#[1-30]");
        let count = |answers: &str, target: &str| answers.matches(&format!("\n{target}\n")).count();
        let by_address = fetch(&[&urls])?;
        assert!(
            targets
                .iter()
                .any(|target| count(&by_address, target) == 30),
            "{by_address}"
        );
        let of_browsers = fetch(&["--header", "Sec-Fetch-Dest: document", &urls])?;
        for target in targets {
            let cookie = format!("nube-target={target}");
            assert_eq!(
                of_browsers.matches(&cookie).count(),
                count(&of_browsers, target)
            );
            assert_ne!(count(&of_browsers, target), 0);
            assert_eq!(count(&fetch(&["--cookie", &cookie, &urls])?, target), 30);
        }
        let after_removal = fetch(&["--cookie", "nube-target=127.0.0.3", &urls])?;
        assert_eq!(after_removal.matches(" 200").count(), 30);
        Ok(())
    })
    .await;
}

#[tokio::test]
#[ignore = "tests/run"]
async fn a_refused_request_goes_to_another_target() {
    with_proxy(async |bench| {
        let url = format!("https://{WEB}/echo");
        let urls = format!("{url}#[1-30]");
        // The namespace has no route to this address.
        let unreachable = "192.0.2.1:8080";
        bench
            .publish(&[SERVER, unreachable], NameOptions::default())
            .await?;
        for arguments in [&[&*urls][..], &["--data", "", &urls]] {
            let answers = fetch(arguments)?;
            assert_eq!(answers.matches("HTTP/2 200").count(), 30, "{answers}");
            assert!(!answers.contains("x-nube"), "{answers}");
        }
        assert_eq!(bench.count("POST /echo"), 30);
        Ok(())
    })
    .await;
}

#[tokio::test]
#[ignore = "tests/run"]
async fn servers_may_speak_https_and_http2() {
    for (protocol, port) in [(ServerProtocol::Https, 8443), (ServerProtocol::Http2, 8082)] {
        with_proxy(async move |bench| {
            let certificate = bench.directory.join(certificates::file("*.apps.test"));
            let config = bench.directory.join("server.cfg");
            let text = format!(
                "frontend server
    mode http
    timeout client 1m
    bind 127.0.0.1:8443 ssl crt {} alpn h2,http/1.1
    bind 127.0.0.1:8082 proto h2
    http-request return status 200 content-type text/plain lf-string \"%[fc_http_major] %[ssl_fc]\"\n",
                certificate.display()
            );
            std::fs::write(&config, text)?;
            let mut server = tokio::process::Command::new("/usr/sbin/haproxy");
            let _server = server.arg("-f").arg(config).kill_on_drop(true).spawn()?;
            let address = format!("127.0.0.1:{port}");
            while TcpStream::connect(&address).is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            let options = NameOptions {
                protocol,
                ..NameOptions::default()
            };
            bench.publish(&[&address], options).await?;
            let expected = format!("\n2 {}", u8::from(protocol == ServerProtocol::Https));
            let url = format!("https://{WEB}");
            for answer in [fetch(&[&url])?, fetch(&["--data", "a", &url])?] {
                assert!(answer.ends_with(&expected), "{answer}");
            }
            Ok(())
        })
        .await;
    }
}
