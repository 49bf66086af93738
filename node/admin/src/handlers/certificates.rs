//! Admin API handlers that list the certificates a node presents to callers, operators and other
//! nodes, and that request a renewal.

use crate::{
    exchange::{
        error::AdminError,
        reply::{AdminResult, Reply},
        request::AdminRequest,
    },
    node::Node,
};
use acme::NameStatus;
use api::{
    List,
    certificates::{AcmeOrderReport, CertificateReport},
};
use http::StatusCode;
use records::clients::format_date;
use std::{collections::BTreeMap, time::SystemTime};
use tls::ServerTls;

impl AdminRequest<'_> {
    pub(crate) fn certificates(self) -> AdminResult<List<CertificateReport>> {
        self.query.expect_empty()?;
        Ok(Reply::json(&List {
            items: certificate_reports(self.node),
        }))
    }

    pub(crate) fn renew_certificate(self, name: &str) -> AdminResult<CertificateReport> {
        self.query.expect_empty()?;
        let unknown = || AdminError::Parameter {
            detail: format!("`{name}` is not listed in `tls.acme` of any listener on this node"),
        };

        let name = name.to_ascii_lowercase();
        self.node
            .acme
            .request_renewal(&name)
            .ok_or_else(unknown)?
            .map_err(|why| AdminError::NotWritten {
                why: why.to_string(),
            })?;

        let is_it = |item: &CertificateReport| item.acme.is_some() && item.names.contains(&name);
        let renewed = certificate_reports(self.node)
            .into_iter()
            .find(is_it)
            .ok_or_else(unknown)?;

        Ok(Reply::json(&renewed).status(StatusCode::ACCEPTED))
    }
}

fn certificate_reports(node: &Node) -> Vec<CertificateReport> {
    let wall = node.world.wall_time();
    let (settings, admin) = (
        node.listeners.settings(),
        node.listeners.admin_tls.load_full(),
    );
    let listeners = settings
        .iter()
        .filter_map(|it| Some((format!("listen.{}", it.listener.name), it.tls.as_deref()?)));
    let mut users: BTreeMap<String, &ServerTls> = listeners.collect();
    users.extend(admin.as_deref().map(|tls| ("admin".to_string(), tls)));

    let mut items = Vec::new();
    for NameStatus {
        name,
        certificate,
        next_attempt,
        ordering,
        failures,
        error,
    } in node.acme.statuses()
    {
        let used_by = users
            .iter()
            .filter(|(_, tls)| tls.acme_names().contains(&name))
            .map(|(user, _)| &**user)
            .collect();
        let mut item = item(
            "acme",
            &[name.to_string()],
            used_by,
            certificate.as_ref().map(|(not_after, _)| *not_after),
            wall,
        );

        item.acme = Some(AcmeOrderReport {
            ordered_by: certificate.map(|(_, by)| by),
            ordering,
            next_attempt: format_date(next_attempt),
            failures,
            last_error: error,
        });

        items.push(item);
    }

    let mut files: BTreeMap<_, Vec<&str>> = BTreeMap::new();
    for (user, tls) in &users {
        for file in tls.files() {
            files.entry(file).or_default().push(user);
        }
    }

    for ((file, names, not_after), used_by) in files {
        let mut item = item("file", names, used_by, Some(not_after), wall);
        item.file = Some(file.display().to_string());
        items.push(item);
    }

    let gateway = &node.snapshot.load().gateway;
    if let Some(not_after) = node
        .cluster_node
        .as_ref()
        .and_then(|member| member.certificate_ends())
    {
        items.push(item(
            "cluster",
            &[gateway.node.name.to_string()],
            vec!["cluster"],
            Some(not_after),
            wall,
        ));
    }

    items
}

fn item(
    source: &str,
    names: &[String],
    used_by: Vec<&str>,
    not_after: Option<SystemTime>,
    wall: SystemTime,
) -> CertificateReport {
    CertificateReport {
        source: source.into(),
        names: names.to_vec(),
        used_by: used_by.into_iter().map(String::from).collect(),
        not_after: not_after.map(format_date),
        left_s: not_after
            .map(|not_after| not_after.duration_since(wall).unwrap_or_default().as_secs()),
        file: None,
        acme: None,
    }
}
