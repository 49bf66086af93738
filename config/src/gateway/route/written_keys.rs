//! Records which of the keys that decide who may call a route the file has written. A route is open
//! only where the file says so, and `allow = []` says more than no `allow` does.

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct WrittenKeys {
    pub(crate) auth: WrittenIn,
    /// Whether the route itself has the key.
    pub allow: bool,
    pub(crate) require: bool,
    /// Whether the route or `[defaults]` has the key.
    pub(crate) any_listen: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub(crate) enum WrittenIn {
    #[default]
    Neither,
    Defaults,
    Route,
}

impl WrittenKeys {
    pub(crate) const ALL: Self = Self {
        auth: WrittenIn::Route,
        allow: true,
        require: true,
        any_listen: true,
    };

    /// Returns the lines that a route has to add, if it is to stay open where these `needed` keys
    /// protect another.
    pub(crate) fn lacking_lines(self, needed: Self) -> impl Iterator<Item = &'static str> {
        let lines = [
            (needed.auth > self.auth, "auth = \"none\""),
            (needed.allow && !self.allow, "allow = []"),
            (needed.require && !self.require, "require = []"),
        ];
        lines
            .into_iter()
            .filter_map(|(is_lacking, line)| is_lacking.then_some(line))
    }

    pub(crate) fn union(self, other: Self) -> Self {
        Self {
            auth: self.auth.max(other.auth),
            allow: self.allow || other.allow,
            require: self.require || other.require,
            ..self
        }
    }

    pub(crate) fn has_all(self, needed: Self) -> bool {
        self.lacking_lines(needed).next().is_none()
    }
}
