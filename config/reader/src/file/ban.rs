//! The table `[ban.NAME]`.

use super::{
    quantity::BoundedInt,
    reader::{ConfigReader, ConfigValue, SharedStr, TomlNode},
    section::section,
    value::{OneOrMany, SpannedList},
    value_schema::{TextSchema, ValueSchema},
};
use config::{BanCause, BanKeyKind, LimitMode, Rate, problem::codes};
use ipnet::IpNet;
use std::time::Duration;
use toml::de::DeValue;

section! {
    /// A rule that temporarily bans a caller on all nodes after it has received too many error
    /// responses.
    BanTable {
        /// Responses that count towards a ban: statuses from 300 to 499, including those from
        /// endpoints, and shoal's own error codes such as `"E4011"`.
        count: OneOrMany<BanCause> = required,
        /// Number of counted responses per period at which a caller is banned, summed over all
        /// nodes. The period can be from one second to one day.
        after: Rate = required,
        /// Duration of a ban, from one second to 30 days.
        r#for: Duration = "10m",
        /// What identifies a banned caller: its IP address (for IPv6, its /64 network), or the
        /// client that owns a valid credential.
        key: BanKeyKind = "client_ip",
        /// Networks that are exempt from this ban rule: their requests are neither counted nor
        /// refused.
        except: SpannedList<IpNet> = [],
        /// IDs of the routes to which this ban rule applies, including their versions and
        /// operations. A trailing `*` matches any characters. Default: all requests.
        routes: OneOrMany<SharedStr>,
        /// Whether bans are enforced. `shadow` lists and logs bans, but refuses no requests.
        mode: LimitMode = "enforce",
    }
}

impl ConfigValue for BanCause {
    fn schema() -> ValueSchema {
        let code = TextSchema {
            what: "an error code",
            example: "E4011",
            pattern: Some("^E4[0-9]{3}$"),
        };
        ValueSchema::Any(vec![
            BoundedInt::<300, 499>::schema(),
            ValueSchema::Text(code),
        ])
    }

    fn read(node: TomlNode<'_>, r: &mut ConfigReader<'_>) -> Option<Self> {
        match node.value {
            DeValue::Integer(_) => Some(Self::Status(BoundedInt::<300, 499>::read(node, r)?.get())),
            DeValue::String(text) => {
                let cause = text.parse().ok().and_then(Self::from_code);
                if cause.is_none() {
                    let problem = r.problems.error(
                        codes::BAD_STATUS,
                        node.at,
                        format!("`{text}` is not a status or error code that can trigger a ban"),
                    );
                    problem.help(
                        "use an unquoted status such as 401, or a caller error code such as \
                         \"E4011\"",
                    );
                }

                cause
            }
            _ => r.wrong_type(node, &Self::schema()),
        }
    }
}
