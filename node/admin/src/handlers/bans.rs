//! Admin API handlers that list, add and lift bans of callers.

use crate::exchange::{
    error::AdminError,
    paging::{ListPart, first_by_id},
    reply::{AdminResult, Reply},
    request::AdminRequest,
};
use actors::credentials::caller_name::CallerName;
use api::{
    Page,
    bans::{BanOrder, BanReport, LiftedBans},
};
use cluster::bans::{Ban, BanSubject, BanTime, TEXT_MAX, parse_network, subject_text};
use config::{BAN_DURATION_MAX, format_duration, parse_duration};
use live::bans::{BanSettings, Bans, FoundBan};
use protocol::field_values::seconds_rounded_up;
use records::{audit::AuditChanges, clients::format_date};
use serde::Serialize;
use serde_json::json;
use std::{sync::Arc, time::Duration};

const DEFAULT_DURATION: Duration = Duration::from_secs(3600);

fn invalid(detail: impl Into<String>) -> AdminError {
    AdminError::InvalidBody {
        detail: detail.into(),
    }
}

impl AdminRequest<'_> {
    pub(crate) fn bans(self) -> AdminResult<Page<BanReport>> {
        let (page, filter) = self.query.list(&["search"])?;
        let (bans, settings) = self.node_bans();
        let time = self.ban_time();

        // An address also finds the networks around it.
        let searched = filter
            .search
            .as_deref()
            .and_then(|text| parse_network(text).ok());

        let judged =
            |(key, ban): (_, &Ban)| Some((settings.judge(key, ban, time.now)?, ban.reason.clone()));
        let current: Vec<_> = match searched.clone() {
            Some(subject) => bans
                .table()
                .covering(subject, time.now)
                .filter_map(judged)
                .collect(),
            None => bans.table().current(time.now).filter_map(judged).collect(),
        };

        let named = current.into_iter().map(|ban| {
            (
                format!("{} {}", subject_text(&ban.0.subject), ban.0.name()),
                ban,
            )
        });

        let found: Vec<_> = named
            .filter(|(id, _)| searched.is_some() || filter.finds(id))
            .collect();
        let count = found.len();
        let first = first_by_id(found, |(id, _)| id, page.after.as_deref(), page.limit + 1);
        let items = first
            .into_iter()
            .map(|(id, (found, reason))| (id, ban_report(&found, reason, time)))
            .collect();

        Ok(self.counted_page(ListPart { items, count }, &page, &filter))
    }

    pub(crate) fn add_ban(self) -> AdminResult<BanReport> {
        let (order, subject) = self.ban_order()?;
        let (bans, settings) = self.node_bans();
        let time = self.ban_time();
        let duration = order
            .duration
            .as_deref()
            .map_or(Ok(DEFAULT_DURATION), parse_duration)
            .map_err(|why| invalid(format!("invalid `for`: {}", why.0)))?;

        if !(Duration::from_secs(1)..=BAN_DURATION_MAX).contains(&duration) {
            return Err(invalid(
                "ban duration must be between 1 second and 30 days; to block a network \
                 permanently, add it to `deny` in [defaults]",
            ));
        }

        if order
            .reason
            .as_ref()
            .is_some_and(|reason| !is_plain_text(reason))
        {
            return Err(invalid(format!(
                "`reason` must be a single line of 1 to {TEXT_MAX} bytes"
            )));
        }

        if bans.exempts_all_of(&settings, &subject) {
            return Err(invalid(format!(
                "cannot ban {}: trusted proxies and cluster members are exempt from bans",
                subject_text(&subject)
            )));
        }

        let reason = order.reason.map(Arc::from);
        if !bans.change(|_, table| table.add(subject.clone(), duration, reason.clone(), time)) {
            return Err(invalid(
                "the ban table is full; add the network to `deny` in [defaults] instead",
            ));
        }

        let changes = AuditChanges::summary(
            "banned",
            format!(
                "{} for {}",
                subject_text(&subject),
                format_duration(duration)
            ),
        );

        let found = FoundBan {
            rule: None,
            subject,
            left: duration,
        };
        let mut report = ban_report(&found, reason, time);
        if let Some(client) = &order.client {
            let gateway = self.gateway();
            let name = CallerName::parse(client, &gateway.providers);
            report.warning = name.why_no_client(&self.node.records.keys);
        }

        Ok(changed(bans, &report, changes))
    }

    pub(crate) fn lift_ban(self) -> AdminResult<LiftedBans> {
        let (order, subject) = self.ban_order()?;
        let (bans, settings) = self.node_bans();
        let time = self.ban_time();
        if order.duration.is_some() || order.reason.is_some() {
            return Err(invalid(
                "only `address` or `client` is allowed when lifting a ban",
            ));
        }

        let lifted =
            bans.change(|keeper, table| keeper.lift(table, &subject, &settings.rules, time.now));
        let lifted = lifted.ok_or_else(|| {
            invalid(
                "cannot lift the ban: this node does not have it, and the ban table is full; \
                 retry on a node where `shoal bans` lists the ban",
            )
        })?;

        let wider: Vec<_> = bans
            .table()
            .covering(subject.clone(), time.now)
            .map(|(key, _)| subject_text(&key.subject))
            .collect();

        let text = subject_text(&subject);
        Ok(changed(
            bans,
            &LiftedBans {
                subject: text.clone(),
                lifted,
                still_banned_by: wider,
            },
            AuditChanges::summary("lifted", text),
        ))
    }

    /// Parses the body of a request to ban a caller, or to lift a ban, which may name only the
    /// caller.
    fn ban_order(&self) -> Result<(BanOrder, BanSubject), AdminError> {
        self.query.expect_empty()?;
        let order: BanOrder = self.body()?;
        let subject = match (&order.address, &order.client) {
            (Some(address), None) => parse_network(address.trim())
                .map_err(|help| invalid(format!("invalid `address`: {help}")))?,
            (None, Some(client)) if is_plain_text(client) => {
                BanSubject::Client(client.as_str().into())
            }
            (None, Some(_)) => {
                return Err(invalid(format!(
                    "`client` must be a name of 1 to {TEXT_MAX} bytes"
                )));
            }
            _ => return Err(invalid("exactly one of `address` or `client` is required")),
        };

        Ok((order, subject))
    }

    fn node_bans(&self) -> (&Bans, BanSettings) {
        (&self.node.requests.bans, BanSettings::new(&self.gateway()))
    }

    fn ban_time(&self) -> BanTime {
        BanTime {
            now: self.now,
            wall: self.node.records.wall(),
        }
    }
}

fn is_plain_text(text: &str) -> bool {
    (1..=TEXT_MAX).contains(&text.len()) && !text.contains(char::is_control)
}

fn changed<T: Serialize>(bans: &Bans, answer: &T, changes: AuditChanges) -> Reply<T> {
    bans.changed.notify_one();
    Reply::json(answer).audited(changes)
}

fn ban_report(found: &FoundBan, reason: Option<Arc<str>>, time: BanTime) -> BanReport {
    let by_rule = found.rule.as_ref().map(|rule| {
        let counted: Vec<_> = rule
            .count
            .iter()
            .map(|cause| json!(cause).to_string().replace('"', ""))
            .collect();
        format!(
            "{} responses with {} within {}",
            rule.after.count,
            counted.join(" or "),
            format_duration(rule.after.per)
        )
    });

    BanReport {
        subject: subject_text(&found.subject),
        kind: if matches!(found.subject, BanSubject::Client(_)) {
            "client"
        } else {
            "address"
        }
        .into(),
        by: found.name().into(),
        mode: if found.is_shadow() {
            "shadow"
        } else {
            "enforce"
        }
        .into(),
        reason: by_rule.or(reason.map(|reason| reason.to_string())),
        until: format_date(time.wall + found.left),
        left_s: seconds_rounded_up(found.left),
        warning: None,
    }
}
