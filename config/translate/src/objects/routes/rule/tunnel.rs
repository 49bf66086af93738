//! Translates the rule of a TLSRoute or TCPRoute into tunnels. A rule that cannot be served closes
//! its connections, so that no younger or less specific route gets them.

use super::{Refusal, RuleTranslation, forward};
use crate::objects::{
    error::RuleError,
    part::{BuiltPart, PartDraft, RouteDraft},
    table::Table,
};

impl RuleTranslation<'_, '_> {
    /// Translates the rule, which is one of `rule_count`, and adds the configuration to the
    /// outcome. `route_count` counts the tunnels made from the rule on all sockets, for their ids.
    pub(crate) fn run_as_tunnel(mut self, rule_count: usize, route_count: &mut usize) {
        let tunnels = self.matching_tunnels(route_count);

        let mut draft = PartDraft::default();
        let parts = match self.build_tunnels(&tunnels, rule_count, &mut draft) {
            Ok(parts) => parts,
            Err(refusal) => self.refuse_requests(refusal, &tunnels, draft),
        };

        self.add_parts(parts);
    }

    /// Returns a tunnel without a service for each host of the group.
    fn matching_tunnels(&self, route_count: &mut usize) -> Vec<RouteDraft> {
        let group = self.group;
        let is_passthrough = group.tunnel_tls.is_passthrough;

        let mut tunnels = Vec::new();
        for host in &group.hosts {
            let id = self.next_id(route_count);
            tunnels.push(RouteDraft::tunnel(id, &group.sockets, host, is_passthrough));
        }

        tunnels
    }

    fn build_tunnels(
        &mut self,
        tunnels: &[RouteDraft],
        rule_count: usize,
        draft: &mut PartDraft,
    ) -> Result<Vec<BuiltPart>, Refusal> {
        // The backends come first, so that the status reports their problems in any case.
        let backends = &self.rule.backend_refs[..];
        let services: Vec<_> = backends
            .iter()
            .map(|backend| self.service(backend, draft))
            .collect();

        self.check_understood()?;

        // Early versions of these kinds allow several rules, with nothing to choose between them.
        if rule_count > 1 {
            return Err(RuleError::SeveralRules.into());
        }

        let mut action = RouteDraft::from_table(Table::default().with("auth", "none"));
        action.extras.sees_client_certificates = self.group.tunnel_tls.sees_client_certificates;
        forward(backends, services, Vec::new(), &mut action)?;

        // The Gateway's settings are for its HTTP routes, too. In the route's own, a key that needs
        // HTTP is an error.
        let defaults = self.gateway_settings()?.for_tunnel();
        let own = self.annotated_settings()?;
        defaults.define_in(draft);
        own.define_in(draft);
        action.table.overlay(&defaults.as_defaults_for(&own.keys)?);

        if tunnels.is_empty() {
            return Ok(Vec::new());
        }

        for mut tunnel in tunnels.iter().cloned() {
            tunnel.table.overlay(&action.table);
            tunnel.extras = action.extras.clone();
            draft.routes.push(tunnel);
        }

        Ok(vec![draft.build(self.route, self.cx)?])
    }
}
