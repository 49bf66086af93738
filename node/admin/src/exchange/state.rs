//! What the admin API keeps between requests.

use crate::{
    analysis::{incidents::Acknowledgements, overview::Overview},
    console::Console,
    node::Node,
};
use std::sync::Arc;

/// The node, and the state that only its admin API needs. Operators and other members share it.
pub struct AdminState {
    pub node: Arc<Node>,
    pub console: Console,
    pub(crate) overview: Overview,
    pub(crate) acknowledgements: Arc<Acknowledgements>,
}

impl AdminState {
    pub fn new(node: Arc<Node>, console: Console) -> Self {
        Self {
            node,
            console,
            overview: Overview::default(),
            acknowledgements: Arc::default(),
        }
    }
}
