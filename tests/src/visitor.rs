//! A minimal browser for login tests: it keeps cookies, follows redirects, and fills in the test
//! issuer's login form.

use crate::{Answer, ask, certificates::Authority};
use std::{collections::BTreeMap, net::SocketAddr};

/// The origin of the site. Its requests go to [`Visitor::node`].
pub const SITE: &str = "http://shop.test:8080";

/// The number of redirects after which browsers give up.
const REDIRECTS_MAX: usize = 20;

const NAVIGATION: &str = "accept: text/html";

#[derive(Clone)]
pub struct Visitor<'a> {
    authority: &'a Authority,
    name: String,
    pub node: SocketAddr,
    /// The cookies that the site has set, as opposed to those of the issuer.
    pub cookies: BTreeMap<String, String>,
    of_issuer: BTreeMap<String, String>,
    /// Decides by name which of the site's cookies the browser keeps.
    pub keeps: fn(&str) -> bool,
    /// All URLs that the browser has requested.
    pub history: Vec<String>,
}

impl<'a> Visitor<'a> {
    /// Creates a browser for the user `name`. `authority` is the CA of the issuer's certificate.
    pub fn new(name: &str, node: SocketAddr, authority: &'a Authority) -> Self {
        let (cookies, of_issuer) = Default::default();
        Self {
            authority,
            name: name.into(),
            node,
            cookies,
            of_issuer,
            keeps: |_| true,
            history: Vec::new(),
        }
    }

    /// Sends one request, as a page's script would. An `address` that is only a path refers to the
    /// site, and a body is sent as a form.
    pub async fn send(
        &mut self,
        method: &str,
        address: &str,
        fields: &[&str],
        body: &str,
    ) -> Answer {
        let url = if address.starts_with('/') {
            format!("{SITE}{address}")
        } else {
            address.to_string()
        };

        let (host, path) = url
            .split_once("://")
            .and_then(|(_, rest)| rest.split_once('/'))
            .expect("an address with a path");

        let is_site = url.starts_with("http:");
        let jar = if is_site {
            &mut self.cookies
        } else {
            &mut self.of_issuer
        };

        let cookies: Vec<_> = jar
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();

        let fields: String = fields.iter().map(|field| format!("{field}\r\n")).collect();
        let form = format!(
            "content-type: application/x-www-form-urlencoded\r\ncontent-length: {}\r\n",
            body.len()
        );
        let form = if method == "POST" {
            form
        } else {
            String::new()
        };

        let request = format!(
            "{method} /{path} HTTP/1.1\r\nhost: {host}\r\ncookie: {}\r\n{fields}{form}\r\n{body}",
            cookies.join("; ")
        );
        let answer = match host.parse() {
            Ok(issuer) if !is_site => {
                self.authority
                    .call(issuer, "127.0.0.1")
                    .await
                    .ask(request)
                    .await
            }
            _ => ask(self.node, request).await,
        };

        for (name, value) in answer
            .fields
            .all("set-cookie")
            .into_iter()
            .filter_map(|line| line.split(';').next()?.split_once('='))
        {
            assert!(name.len() + value.len() <= 4_096, "browsers drop {name}");
            if value.is_empty() {
                jar.remove(name);
            } else if !is_site || (self.keeps)(name) {
                jar.insert(name.into(), value.into());
            }
        }

        self.history.push(url);
        answer
    }

    pub async fn get(&mut self, path: &str) -> Answer {
        self.send("GET", path, &[], "").await
    }

    /// Navigates to `address`, follows redirects, and returns the final page.
    pub async fn open(&mut self, address: &str) -> Answer {
        self.open_until(address, "never").await
    }

    /// Like `open`, but stops at a redirect to a URL that contains `stop`, and returns that
    /// redirect.
    pub async fn open_until(&mut self, address: &str, stop: &str) -> Answer {
        let mut answer = self.send("GET", address, &[NAVIGATION], "").await;
        for _ in 0..REDIRECTS_MAX {
            let here = self.history.last().expect("it has asked").clone();
            let origin = here.split('/').take(3).collect::<Vec<_>>().join("/");
            answer = match answer.fields.get("location").map(String::from) {
                Some(next) if next.contains(stop) => return answer,
                Some(next) if next.starts_with('/') => {
                    self.send("GET", &format!("{origin}{next}"), &[NAVIGATION], "")
                        .await
                }
                Some(next) => self.send("GET", &next, &[NAVIGATION], "").await,
                None if here.contains("/interaction/") => {
                    self.send(
                        "POST",
                        &here,
                        &[],
                        &format!("prompt=login&login={}&password=any", self.name),
                    )
                    .await
                }
                None => return answer,
            };
        }

        panic!("a loop of redirects: {:#?}", self.history)
    }
}
