//! Admin API handlers for the cluster: its members, which member sees which, and how they join and
//! leave.

use crate::exchange::{
    error::AdminError,
    reply::{AdminResult, Reply},
    request::{AdminRequest, fields_of},
};
use api::{
    Page,
    members::{
        ClusterMember, ForceReadyReport, ForgottenMembers, GoneMembers, JoinReport, JoinRequest,
        LeaveReport, LeaveRequest, MemberViews, SeenMembers,
    },
};
use config::SeedAddress;
use http::StatusCode;
use live::drain::ShutdownMode;
use membership::{
    cluster_node::ClusterNode,
    member_api::{ClusterBackend as _, ForgetRequest},
};

impl AdminRequest<'_> {
    pub(crate) fn members(self) -> AdminResult<Page<ClusterMember>> {
        let page = self.query.page()?;
        let mut members = self.cluster()?.members(self.now);
        members.retain(|member| {
            page.after
                .as_deref()
                .is_none_or(|after| member.name.as_str() > after)
        });

        let more = members.len() > page.limit;
        members.truncate(page.limit);
        let last = if more {
            members.last().map(|member| member.name.clone())
        } else {
            None
        };

        Ok(Reply::page(
            members,
            last.as_deref(),
            &format!("/v1/members?limit={}", page.limit),
        ))
    }

    pub(crate) fn views(self) -> AdminResult<MemberViews> {
        self.query.expect_empty()?;
        self.cluster()?;
        Ok(Reply::after(async |context| {
            let part = context
                .node
                .cluster_node
                .as_ref()
                .ok_or(AdminError::NoCluster)?;
            Ok(Reply::json(&part.visibility_matrix().await))
        }))
    }

    pub(crate) fn sees(self) -> AdminResult<SeenMembers> {
        self.query.expect_empty()?;
        Ok(Reply::json(&self.cluster()?.visible_members(self.now)))
    }

    pub(crate) fn member(self, name: &str) -> AdminResult<ClusterMember> {
        let cluster = self.cluster()?;
        cluster
            .locate(name)
            .ok_or_else(|| AdminError::NoMember { name: name.into() })?;
        self.query.expect_empty()?;

        let found = cluster
            .members(self.now)
            .into_iter()
            .find(|found| found.name == name);

        found
            .map(|found| Reply::json(&found))
            .ok_or_else(|| AdminError::NoMember { name: name.into() })
    }

    pub(crate) fn join(self) -> AdminResult<JoinReport> {
        self.query.expect_empty()?;
        let cluster = self.cluster()?;
        let expected = "`address` must be a node's peer address, such as \"192.0.2.7:7900\", \
             \"node-1.example:7900\" or \"dns:nodes.example:7900\"";
        let JoinRequest { address } = fields_of(self.json()?, expected)?;
        let seed = SeedAddress::parse(&address).ok_or_else(|| AdminError::InvalidBody {
            detail: expected.into(),
        })?;

        let report = JoinReport {
            address: seed.to_string(),
        };
        cluster.join(seed);

        Ok(Reply::json(&report).status(StatusCode::ACCEPTED))
    }

    pub(crate) fn forget(self) -> AdminResult<ForgottenMembers> {
        self.query.expect_empty()?;
        let cluster = self.cluster()?;
        let expected =
            "specify either `name` or `region` to select the members to remove permanently";
        let selected = match fields_of(self.json()?, expected)? {
            GoneMembers {
                name: Some(name),
                region: None,
            } => ForgetRequest::Member(name),
            GoneMembers {
                name: None,
                region: Some(region),
            } => ForgetRequest::Region(region),
            _ => {
                return Err(AdminError::InvalidBody {
                    detail: expected.into(),
                });
            }
        };

        let mut meant = cluster.members(self.now);
        meant.retain(|member| match &selected {
            ForgetRequest::Member(name) => member.name == *name,
            ForgetRequest::Region(region) => member.region == *region,
        });

        if meant.is_empty() {
            return Err(match selected {
                ForgetRequest::Member(name) => AdminError::NoMember { name },
                ForgetRequest::Region(name) => AdminError::NoRegion { name },
            });
        }

        let alive: Vec<&str> = meant
            .iter()
            .filter(|member| member.seen == "alive")
            .map(|member| member.name.as_str())
            .collect();
        if !alive.is_empty() {
            return Err(AdminError::MemberAlive {
                names: alive.join(", "),
            });
        }

        Ok(Reply::json(&ForgottenMembers {
            forgotten: cluster.forget(&selected),
        })
        .status(StatusCode::ACCEPTED))
    }

    pub(crate) fn force_ready(self) -> AdminResult<ForceReadyReport> {
        self.query.expect_empty()?;
        let node = self.node;
        let cluster_node = node.cluster_node.as_ref().ok_or(AdminError::NoCluster)?;
        let obstacles = node
            .status
            .obstacles()
            .map(|obstacle| obstacle.to_string())
            .collect();
        let waits = cluster_node.awaits_first_sync()
            || node.status.is_behind() && !node.status.awaits_configuration();
        let has_stopped_waiting = waits && cluster_node.override_wait();
        let still_waits = waits && !has_stopped_waiting;
        let has_confirmed = !still_waits && cluster_node.confirm_records();
        let overridden = has_stopped_waiting || has_confirmed || node.status.is_refused();
        cluster_node.override_exclusion();

        Ok(Reply::json(&ForceReadyReport {
            name: node.records.origin.to_string(),
            overridden,
            obstacles,
        }))
    }

    pub(crate) fn leave(self) -> AdminResult<LeaveReport> {
        self.query.expect_empty()?;
        let LeaveRequest { wait } = fields_of(
            self.json()?,
            "`wait` must be `true` (wait for load balancers before stopping) or `false`",
        )?;

        let mode = if wait {
            ShutdownMode::Graceful
        } else {
            ShutdownMode::Immediate
        };
        self.node.shutdown_requested.send_replace(Some(mode));

        let settings = &self.gateway().node;
        let mut within = settings.drain_bound;
        if wait {
            within += settings.drain_wait;
        }

        Ok(Reply::json(&LeaveReport {
            name: settings.name.to_string(),
            wait,
            within_ms: Some(within.as_millis() as u64),
        })
        .status(StatusCode::ACCEPTED))
    }

    pub(crate) fn cluster(&self) -> Result<&ClusterNode, AdminError> {
        self.node
            .cluster_node
            .as_deref()
            .ok_or(AdminError::NoCluster)
    }
}
