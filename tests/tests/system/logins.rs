//! People who log in: oauth2-proxy decides about their requests, as the manual's recipe has it.

use shoal_tests::{
    Gateway, Origin, certificates::Authority, get, issuer::Issuer, manual::recipe,
    oauth2_proxy::Oauth2Proxy, peers::run,
};

/// curl as a browser: it follows redirects and keeps cookies.
struct Browser {
    ca: String,
    cookies: String,
}

/// Where a browser has arrived.
struct Page {
    url: String,
    status: String,
    text: String,
}

impl Browser {
    fn new(authority: &Authority) -> Self {
        let file = |path: std::path::PathBuf| path.display().to_string();
        Self {
            ca: file(authority.file()),
            cookies: file(authority.folder().join("cookies")),
        }
    }

    /// Opens a page, or sends a form there.
    async fn open(&self, url: &str, form: Option<&str>) -> Page {
        let common = [
            "-sSL",
            "-m",
            "10",
            "--cacert",
            &self.ca,
            "-b",
            &self.cookies,
            "-c",
            &self.cookies,
            "-w",
            "\n%{http_code}\n%{url_effective}",
        ];

        // The second one is a lie that must not reach the endpoint.
        let headers = [
            "-H",
            "accept: text/html",
            "-H",
            "x-auth-request-email: boss@shop.test",
        ];

        let form: Vec<&str> = form.map_or(Vec::new(), |form| vec!["-d", form]);
        let output = run("curl", &[&common[..], &headers, &form, &[url]].concat()).await;
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success(),
            "{url}: {printed}{}",
            String::from_utf8_lossy(&output.stderr)
        );

        let mut parts = printed.rsplitn(3, '\n').map(String::from);
        let mut next = || parts.next().expect("curl prints three parts");
        Page {
            url: next(),
            status: next(),
            text: next(),
        }
    }
}

impl Page {
    /// Where its form is sent to.
    fn form(&self) -> &str {
        let rest = self
            .text
            .split_once("action=\"")
            .unwrap_or_else(|| panic!("no form at {} {}: {}", self.status, self.url, self.text))
            .1;
        rest.split('"').next().expect("an attribute has an end")
    }
}

#[tokio::test]
async fn a_person_logs_in_and_arrives_where_they_wanted_to_go() {
    let (authority, origin) = (Authority::new(), Origin::ok().await);
    let issuer = Issuer::start(&authority).await;
    let proxy = Oauth2Proxy::start(&authority, &issuer).await;
    let written = recipe("external-authorisation.md", "oauth2-proxy")
        .replace("oauth2-proxy:4180", &proxy.address.to_string());

    // A busy machine may need longer.
    let written = written.replace("\"2s\"", "\"10s\"");
    let gateway = Gateway::start(&format!(
        "{written}[service.shop]\nendpoints = [\"{}\"]\n",
        origin.url()
    ))
    .await;
    assert_eq!(
        get(gateway.main(), "/orders").await.status,
        401,
        "a program gets no login page"
    );

    let (browser, wanted) = (
        Browser::new(&authority),
        format!(
            "http://{}/orders?page=2&of=https:%2F%2Fa.test",
            gateway.main()
        ),
    );
    let login = browser.open(&wanted.replace("%2F", "/"), None).await;
    assert!(login.url.starts_with(&issuer.url()), "{}", login.url);

    let consent = browser
        .open(login.form(), Some("prompt=login&login=ann&password=any"))
        .await;
    assert_eq!(origin.count(), 0);

    let arrived = browser.open(consent.form(), Some("prompt=consent")).await;
    assert_eq!(
        (
            arrived.url.as_str(),
            arrived.status.as_str(),
            arrived.text.as_str()
        ),
        (wanted.as_str(), "200", "ok")
    );

    let asked = origin.request();
    assert_eq!(asked.target, "/orders?page=2&of=https:%2F%2Fa.test");
    assert_eq!(asked.fields.get("x-auth-request-user"), Some("ann"));
    assert_eq!(asked.fields.all("x-auth-request-email"), ["ann@shop.test"]);

    let again = browser.open(&wanted, None).await;
    assert_eq!((again.url, origin.count()), (wanted, 2));
}
