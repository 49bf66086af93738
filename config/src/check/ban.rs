//! Checks `[ban.NAME]`.

use super::{Definitions, place};
use crate::{
    BAN_DURATION_MAX, BanRule, OPERATOR_BAN,
    file::{ConfigReader, ban::BanTable},
    problem::codes,
    source_text::Spanned,
};
use std::{sync::Arc, time::Duration};

const RULES_MAX: usize = 16;
const SECOND: Duration = Duration::from_secs(1);
const PERIOD_MAX: Duration = Duration::from_secs(86_400);

pub(super) fn rule(name: &Arc<str>, table: Spanned<BanTable>, r: &mut ConfigReader<'_>) -> Option<BanRule> {
    let errors = r.problems.errors();
    let (count, after) = table.count.as_ref().zip(table.after.as_ref()).filter(|_| table.meta.is_valid())?;
    if **name == *OPERATOR_BAN {
        let problem = r.problems.error(codes::DUPLICATE_NAME, table.at, format!("`{name}` is the name of the bans that operators add"));
        problem.help("give this rule another name");
    }
    if count.0.is_empty() {
        r.problems.error(codes::CONTRADICTION, count.at, "this rule counts nothing").help("write count = [401], or take the rule away");
    }
    if !(SECOND..=PERIOD_MAX).contains(&after.per) {
        r.problems.error(codes::OUT_OF_RANGE, after.at, "a ban counts over a time from a second to a day").help("write it like \"20/min\"");
    }
    if !(SECOND..=BAN_DURATION_MAX).contains(&table.r#for.value) {
        let problem = r.problems.error(codes::OUT_OF_RANGE, table.r#for.at, "a ban lasts from a second to 30 days");
        problem.help("`deny` of [defaults] refuses a network for good");
    }
    (r.problems.errors() == errors).then(|| BanRule {
        name: Arc::clone(name),
        count: count.0.iter().map(|cause| cause.value).collect(),
        after: after.value,
        duration: table.r#for.value,
        key: table.key.value,
        except: table.except.iter().map(|network| network.value).collect(),
        mode: table.mode.value,
        place: place(table.at, r),
    })
}

pub(super) fn rules(defined: Definitions<BanRule>, r: &mut ConfigReader<'_>) -> Vec<Arc<BanRule>> {
    if let Some(excess) = defined.all.get(RULES_MAX) {
        let problem = r.problems.error(codes::OUT_OF_RANGE, excess.at, format!("there are at most {RULES_MAX} rules for bans"));
        problem.help("one rule can count several statuses and codes");
    }
    defined.into_values()
}
