//! Admin API handlers that import API keys that another gateway has made: `shoal keys import` sends
//! them in batches.

use super::reply_when_held;
use crate::exchange::{
    error::AdminError,
    reply::{AdminResult, Reply},
    request::AdminRequest,
};
use api::clients::import::{KeyImport, KeyImportReport};
use records::clients::{ChangeError, import};

impl AdminRequest<'_> {
    pub(crate) fn check_key_import(self) -> AdminResult<KeyImportReport> {
        self.query.expect_empty()?;
        let (batch, warnings) = self.import_batch()?;
        self.require_lookup_key()?;
        let plan = import::plan(&self.node.records, batch, &self.operator.name)?;
        Ok(Reply::json(&with_warnings(plan.into_report(), warnings)))
    }

    /// Makes the lookup key if this is the first import, because the ids of keys depend on it.
    fn require_lookup_key(&self) -> Result<(), AdminError> {
        match &self.node.cluster_node {
            Some(cluster) => cluster.require_lookup_key().map_err(AdminError::Keyring),
            None => {
                self.node
                    .records
                    .create_lookup_key()
                    .map_err(ChangeError::from)?;
                Ok(())
            }
        }
    }

    /// Reads a batch with its plans spelled as the limits do, and returns a warning for each key
    /// whose plan has no limit.
    fn import_batch(&self) -> Result<(KeyImport, Vec<Option<String>>), AdminError> {
        let mut batch: KeyImport = self.body()?;
        let plans = self.limited_plans();

        let mut warnings = Vec::new();
        for key in &mut batch.keys {
            let plan = key.plan.as_mut().and_then(Option::as_mut);
            warnings.push(plan.and_then(|plan| {
                plans.respell(plan);
                plans.warning(plan)
            }));
        }

        Ok((batch, warnings))
    }

    /// Imports a batch of API keys. With `?wait=`, the response waits until other members hold the
    /// last record of the batch, which they get after the others.
    pub(crate) fn import_api_keys(self) -> AdminResult<KeyImportReport> {
        let wait = self.query.wait()?;
        let (batch, warnings) = self.import_batch()?;
        let records = &self.node.records;

        self.check_storage()?;
        records.check_disk().map_err(ChangeError::from)?;
        self.require_lookup_key()?;
        let lock = records.lock_changes();
        let (plan, changed, changes) = import::apply(records, batch, &self.operator.name)?;
        drop(lock);
        self.node.replicate(&changed);

        let mut report = with_warnings(plan.into_report(), warnings);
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

fn with_warnings(mut report: KeyImportReport, warnings: Vec<Option<String>>) -> KeyImportReport {
    for (key, warning) in report.keys.iter_mut().zip(warnings) {
        key.detail = key.detail.take().or(warning);
    }
    report
}
