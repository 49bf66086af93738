//! Where features meet, the three rules of ARCHITECTURE.md hold: two views of a request, one guard,
//! and one stage for responses.

mod as_sent;
mod as_served;
mod responses;
