//! The claims of a token, and how routes, limits and templates read them.

use config::RequiredValues;
use serde_json::{Map, Value};
use std::borrow::Cow;

/// The claims of a token: the issuer's statements about the caller.
#[derive(Clone, Default, Debug)]
pub struct Claims(Map<String, Value>);

impl Claims {
    pub fn new(members: Map<String, Value>) -> Self {
        Self(members)
    }

    /// Returns the claim with this name. A dot selects a member of a nested object, but a claim
    /// whose own name has dots, such as `https://example.com/id`, takes precedence.
    pub fn get(&self, name: &str) -> Option<&Value> {
        find(&self.0, name)
    }

    /// The claim as text: a list becomes its entries with commas between them, and a comma within
    /// an entry becomes `%2C`. `None` for objects, and for an empty claim.
    pub fn text(&self, name: &str) -> Option<Cow<'_, str>> {
        match self.get(name)? {
            Value::Array(entries) => {
                let texts: Option<Vec<_>> = entries.iter().map(entry_text).collect();
                texts.map(|texts| Cow::Owned(texts.join(",")))
            }
            value => scalar_text(value),
        }
        .filter(|text| !text.is_empty())
    }

    /// The claim as one value, unchanged. `None` for a list of several.
    pub fn single_text(&self, name: &str) -> Option<Cow<'_, str>> {
        match self.get(name)? {
            Value::Array(entries) if entries.len() == 1 => scalar_text(&entries[0]),
            value => scalar_text(value),
        }
    }

    /// Whether a claim has the required values, as its whole string or as entries of its list.
    pub fn meets(&self, name: &str, required: &RequiredValues) -> bool {
        let claim = self.get(name);
        required.is_met(|expected| match claim {
            // Google's domain claim. A private account has none.
            _ if (name, expected) == ("hd", "*") => true,
            Some(Value::Array(entries)) => entries
                .iter()
                .filter_map(scalar_text)
                .any(|entry| entry == expected),
            Some(value) => scalar_text(value).is_some_and(|text| text == expected),
            None => false,
        })
    }

    /// Returns the roles in a claim: the entries of a list, a whole string, or the names of an
    /// object's members that are not `false` or `null`.
    pub fn roles(&self, name: &str) -> Vec<Cow<'_, str>> {
        match self.get(name) {
            // Only these claims are defined as words (RFC 8693, section 4.2).
            _ if matches!(name, "scope" | "scp") => self.words(name),
            Some(Value::Array(entries)) => entries.iter().filter_map(scalar_text).collect(),
            Some(Value::Object(members)) => {
                let granted = members
                    .iter()
                    .filter(|(_, value)| !matches!(value, Value::Null | Value::Bool(false)));
                granted
                    .map(|(role, _)| Cow::Borrowed(role.as_str()))
                    .collect()
            }
            Some(Value::String(text)) if !text.is_empty() => vec![Cow::Borrowed(text)],
            _ => Vec::new(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the union of these claims and those of `other`. If both have a claim of the same
    /// name, the value in `self` wins.
    pub fn joined_with(&self, other: &Self) -> Self {
        Self(other.0.clone().into_iter().chain(self.0.clone()).collect())
    }

    pub fn members(&self) -> &Map<String, Value> {
        &self.0
    }

    /// Returns the space-separated words of a string claim, or the entries of a list claim.
    pub fn words(&self, name: &str) -> Vec<Cow<'_, str>> {
        match self.get(name) {
            Some(Value::Array(entries)) => entries.iter().filter_map(scalar_text).collect(),
            Some(Value::String(text)) => text
                .split(' ')
                .filter(|word| !word.is_empty())
                .map(Cow::Borrowed)
                .collect(),
            _ => Vec::new(),
        }
    }

    /// Whether the issuer has left the claim out because it is too long. Entra ID does so with more
    /// than 200 groups.
    pub fn is_left_out(&self, name: &str) -> bool {
        let elsewhere = self
            .0
            .get("_claim_names")
            .and_then(Value::as_object)
            .is_some_and(|names| names.contains_key(name));
        self.get(name).is_none()
            && (elsewhere
                || name == "groups" && self.0.get("hasgroups") == Some(&Value::Bool(true)))
    }
}

fn find<'c>(members: &'c Map<String, Value>, name: &str) -> Option<&'c Value> {
    members.get(name).or_else(|| {
        name.match_indices('.')
            .find_map(|(dot, _)| find(members.get(&name[..dot])?.as_object()?, &name[dot + 1..]))
    })
}

/// Returns the entry of a list in a form that no other entry, and no two entries, have.
fn entry_text(entry: &Value) -> Option<Cow<'_, str>> {
    let text = scalar_text(entry)?;
    if !text.contains([',', '%']) {
        return Some(text);
    }

    // A percent sign is escaped only where it would be read as one of these two escapes.
    let escaped = text
        .replace("%25", "%2525")
        .replace("%2C", "%252C")
        .replace(',', "%2C");
    Some(escaped.into())
}

fn scalar_text(value: &Value) -> Option<Cow<'_, str>> {
    match value {
        Value::String(text) => Some(Cow::Borrowed(text)),
        Value::Number(number) => Some(Cow::Owned(number.to_string())),
        Value::Bool(flag) => Some(Cow::Borrowed(if *flag { "true" } else { "false" })),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn claims(members: Value) -> Claims {
        Claims::new(members.as_object().expect("an object").clone())
    }

    impl Claims {
        fn has(&self, name: &str, value: &str) -> bool {
            self.meets(
                name,
                &RequiredValues {
                    values: vec![value.into()],
                    any: false,
                },
            )
        }
    }

    #[test]
    fn a_whole_value_is_no_word_of_a_text() {
        let claims =
            claims(json!({ "department": "after sales", "groups": ["platform", "former staff"] }));
        assert!(!claims.has("department", "sales") && claims.has("department", "after sales"));
        assert!(claims.has("groups", "platform") && !claims.has("groups", "staff"));
    }

    #[test]
    fn roles_are_whole_texts_or_the_names_of_members() {
        let members = json!({
            "one": "Billing Admin",
            "named": { "admin": { "1": "shop" }, "clerk": true, "gone": false },
            "scope": "a b",
        });
        let claims = claims(members);
        assert_eq!(claims.roles("one"), ["Billing Admin"]);
        assert_eq!(claims.roles("named"), ["admin", "clerk"]);
        assert_eq!(claims.roles("scope"), ["a", "b"]);
    }

    #[test]
    fn a_dot_leads_to_a_member_unless_the_name_has_it() {
        let claims = claims(json!({
            "realm_access": { "roles": ["a", "b"] },
            "https://x.example/id": 7,
            "a.b": { "c": true },
        }));
        assert!(claims.has("realm_access.roles", "b") && !claims.has("realm_access.roles", "c"));
        assert_eq!(claims.text("https://x.example/id").as_deref(), Some("7"));
        assert_eq!(claims.text("a.b.c").as_deref(), Some("true"));
        assert_eq!(claims.text("realm_access.roles").as_deref(), Some("a,b"));
        assert_eq!(
            (
                claims.text("realm_access"),
                claims.text("realm_access.none")
            ),
            (None, None)
        );
    }

    #[test]
    fn a_text_has_its_words() {
        let claims = claims(json!({ "scope": "read write", "name": "Ann Lee" }));
        assert!(
            !claims.has("scope", "write")
                && claims.has("name", "Ann Lee")
                && !claims.has("scope", "rea")
        );
        assert_eq!(claims.words("scope"), ["read", "write"]);
    }

    #[test]
    fn groups_that_do_not_fit_are_known_to_be_missing() {
        let overage = claims(
            json!({ "_claim_names": { "groups": "src1" }, "_claim_sources": { "src1": {} } }),
        );
        assert!(overage.is_left_out("groups") && !overage.is_left_out("roles"));
        assert!(!claims(json!({ "groups": [] })).is_left_out("groups"));
    }
}
