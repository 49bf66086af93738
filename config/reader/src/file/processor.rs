//! The table `[processor.NAME]`.

use super::{reader::SharedStr, section::section};
use config::{LimitMode, ProcessorFailure, ProcessorProtocol, ShownPart};
use std::time::Duration;

section! {
    /// An external service that inspects requests, and may refuse or change them.
    ProcessorTable {
        /// Name of the service that runs the processor. Load balancing, health checks and retries
        /// work as for any other service.
        service: SharedStr = required,
        /// Protocol of the processor. `http` sends it a copy of the request: a 2xx response admits
        /// the request, and a 3xx or 4xx response is returned to the caller. `ext_proc` is Envoy's
        /// external processing protocol, which can also change requests and responses.
        protocol: ProcessorProtocol = "http",
        /// Which part of a request is sent to the processor. With `body`, the request waits until
        /// its whole body has arrived.
        request: ShownPart = "body",
        /// Which part of a response is sent to the processor. Requires `ext_proc`.
        response: ShownPart = "none",
        /// Timeout for each response from the processor, at most one minute.
        timeout: Duration = "1s",
        /// Maximum timeout that an `ext_proc` processor may request with
        /// `override_message_timeout`, at most one minute. If unset, such requests are ignored.
        timeout_max: Duration,
        /// How a request is handled if the processor times out or sends an invalid response:
        /// `refuse` returns 503 (fail closed), and `pass` continues without the processor (fail
        /// open).
        failure: ProcessorFailure = "refuse",
        /// Whether the processor's decisions are enforced. `shadow` only counts and logs them.
        mode: LimitMode = "enforce",
    }
}
