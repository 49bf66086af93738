//! What the columns of a file of API keys mean. A column is known by its exact name or by `--column`.
//! Any other one may restrict keys, and so is an error.

use super::key_state::StateColumn;

/// A field of an imported API key: a column of a table, or a member of a JSON object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Column {
    Key,
    Sha256,
    Client,
    ClientRef,
    Scopes,
    Plan,
    Expires,
    Networks,
    /// A column that says whether the imported API key is enabled. A file may have several.
    State(StateColumn),
    Ignored,
}

/// A value of `--column`.
#[derive(Clone, Debug)]
pub(super) struct NamedColumn {
    column: Column,
    name: String,
}

/// The known columns, and those that the operator has named.
#[derive(Clone, Copy, Default)]
pub(super) struct Columns<'a>(pub(super) &'a [NamedColumn]);

impl Column {
    /// Whether a key works in more cases if this column has no value.
    pub(super) fn restricts(self) -> bool {
        matches!(self, Self::Expires | Self::Networks | Self::State(_))
    }

    /// The manual has the same names.
    #[rustfmt::skip]
    fn from_name(plain: &str) -> Option<Self> {
        Some(match plain {
            "key" | "apikey" => Self::Key,
            "sha256" | "keysha256" | "sha256key" | "keyhash" => Self::Sha256,
            "client" | "clientname" | "consumer" | "username" | "consumerusername" => Self::Client,
            "clientref" | "ref" | "customid" | "consumercustomid" => Self::ClientRef,
            "scopes" | "scope" => Self::Scopes,
            "plan" => Self::Plan,
            "expires" | "expiresat" | "expireson" | "expiredat" | "expiretime" | "expiry"
            | "expirydate" | "expiration" | "expirationdate" | "validuntil" | "validto"
            | "notafter" => Self::Expires,
            "networks" | "allowednetworks" | "allowedip" | "allowedips" | "allowedcidrs"
            | "ipallowlist" | "ipwhitelist" | "iprestriction" => Self::Networks,
            "id" | "name" | "description" | "note" | "notes" | "comment" | "email" | "tags"
            | "created" | "createdat" | "createddate" | "updatedat" | "lastupdateddate" | "lastused"
            | "lastusedat" => Self::Ignored,
            "enabled" | "isenabled" | "active" | "isactive" | "status" | "state" => {
                Self::State(StateColumn::Works)
            }
            _ => match plain.strip_prefix("is").or(plain.strip_suffix("at")).unwrap_or(plain) {
                "disabled" | "revoked" | "blocked" | "suspended" | "deleted" | "inactive"
                | "expired" => Self::State(StateColumn::IsShutOff),
                _ => return None,
            },
        })
    }
}

impl NamedColumn {
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let expected = "expected FIELD=NAME, such as `client=Name`; FIELD is `key`, `sha256`, \
                        `client`, `client_ref`, `scopes`, `plan`, `expires`, `networks`, `enabled`, \
                        `disabled` or `ignore`";
        let (field, name) = text.split_once('=').ok_or(expected)?;
        let column = match field {
            "ignore" => Some(Column::Ignored),
            _ => Column::from_name(&plain(field)).filter(|column| *column != Column::Ignored),
        };

        Ok(Self {
            column: column.ok_or(expected)?,
            name: plain(name),
        })
    }
}

impl Columns<'_> {
    pub(super) fn get(self, name: &str) -> Option<Column> {
        let name = plain(name);
        let named = self.0.iter().find(|named| named.name == name);
        named
            .map(|it| it.column)
            .or_else(|| Column::from_name(&name))
    }

    /// Whether these are the names of a key and of its client.
    pub(super) fn are_complete<'n>(self, names: impl Iterator<Item = &'n str>) -> bool {
        let columns: Vec<_> = names.filter_map(|name| self.get(name)).collect();
        columns.contains(&Column::Client)
            && (columns.contains(&Column::Key) || columns.contains(&Column::Sha256))
    }

    /// Refuses the columns of a file if a needed one is missing, or one is not known.
    pub(super) fn check(self, names: &[&str]) -> Result<(), String> {
        let listed = |names: &[&str]| format!("`{}`", names.join("`, `"));
        if !self.are_complete(names.iter().copied()) {
            // Otherwise the names may be keys.
            let has_known = names.iter().any(|name| self.get(name).is_some());
            let found = has_known.then(|| format!(", but the file has {}", listed(names)));
            return Err(format!(
                "expected the columns `client` and either `key` or `sha256`{}; say which ones \
                 they are, as in `--column client=NAME --column key=NAME`",
                found.unwrap_or_default()
            ));
        }

        let is_missing = |named: &&NamedColumn| {
            named.column != Column::Ignored && names.iter().all(|name| plain(name) != named.name)
        };
        if let Some(NamedColumn { name, .. }) = self.0.iter().find(is_missing) {
            return Err(format!(
                "`--column` names `{name}`, but the file has only {}",
                listed(names)
            ));
        }

        let mut unknown = names.to_vec();
        unknown.retain(|name| !name.is_empty() && self.get(name).is_none());
        let Some(first) = unknown.first() else {
            return Ok(());
        };

        Err(format!(
            "unknown column {}, which may restrict keys; pass `--column 'ignore={first}'`, or say \
             what it means, as in `--column 'expires={first}'`",
            listed(&unknown)
        ))
    }
}

/// Letter case, spaces and punctuation do not count in a name.
fn plain(name: &str) -> String {
    let letters = name.chars().filter(|letter| letter.is_alphanumeric());
    letters.flat_map(char::to_lowercase).collect()
}
