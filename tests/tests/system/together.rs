//! Where features meet, the three rules of ARCHITECTURE.md hold: two views of a request, one guard,
//! and one stage for responses.

mod as_sent;
mod responses;

use super::processors::python_processor;
use shoal_tests::peers::Peer;

/// The processor `mask`, which the header `x-case` tells what to do.
async fn processor(keys: &str) -> (Peer, String) {
    let (peer, port, _) = python_processor().await;
    let service = format!("[service.mask]\nendpoints = ['h2c://127.0.0.1:{port}']\n");
    (
        peer,
        format!(
            "{service}[processor.mask]\nservice = 'mask'\nprotocol = 'ext_proc'\ntimeout = '1m'\n\
             {keys}\n"
        ),
    )
}
