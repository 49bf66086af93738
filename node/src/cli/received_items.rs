//! Lets a command filter and sort a list from the admin API, while each item keeps its original
//! JSON.

use super::admin_client::Received;
use serde_json::Value;

impl<T> Received<Vec<T>> {
    pub(super) fn into_items(self) -> impl Iterator<Item = Received<T>> {
        let json = if let Value::Array(items) = self.json {
            items
        } else {
            Vec::new()
        };

        self.content
            .into_iter()
            .zip(json)
            .map(|(content, json)| Received { content, json })
    }
}

impl<T> FromIterator<Received<T>> for Received<Vec<T>> {
    fn from_iter<I: IntoIterator<Item = Received<T>>>(items: I) -> Self {
        let (content, json) = items
            .into_iter()
            .map(|item| (item.content, item.json))
            .unzip();
        Self {
            content,
            json: Value::Array(json),
        }
    }
}
