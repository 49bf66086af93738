//! Admin API handlers that import API keys that another gateway has made: `shoal keys import` sends
//! them in batches.

use super::reply_when_held;
use crate::admin::{AdminRequest, AdminResult, Reply};
use api::clients::import::KeyImportReport;
use data_plane::records::clients::{ChangeError, import};

impl AdminRequest<'_> {
    pub(in super::super) fn check_key_import(self) -> AdminResult<KeyImportReport> {
        self.query.expect_empty()?;
        let plan = import::plan(self.backend.records(), self.body()?, &self.operator.name)?;
        Ok(Reply::json(&plan.into_report()))
    }

    /// Imports a batch of API keys. With `?wait=`, the response waits until other members hold the
    /// last record of the batch, which they get after the others.
    pub(in super::super) fn import_api_keys(self) -> AdminResult<KeyImportReport> {
        let (wait, batch) = (self.query.wait()?, self.body()?);
        let records = self.backend.records();

        // Checked before the lock, as for all changes.
        records.check_disk().map_err(ChangeError::from)?;
        let lock = records.lock_changes();
        let (plan, changed, changes) = import::apply(records, batch, &self.operator.name)?;
        drop(lock);
        self.backend.replicate(&changed);

        let mut report = plan.into_report();
        let reply = reply_when_held(
            wait,
            &changed[changed.len().saturating_sub(1)..],
            move |held_by| {
                report.held_by = held_by;
                Reply::json(&report)
            },
        );

        Ok(reply.audited(changes))
    }
}
