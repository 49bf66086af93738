//! Selects the endpoint of a service for a request, and decides whether the request may be retried
//! at another one.
//!
//! The state of an endpoint is published in its [`EndpointState`], which is kept across reloads.
//! The limits that the endpoints of a service share are in a [`Breaker`]. A [`Balancer`] belongs to
//! one revision of the service and picks among the endpoints without a lock. A request that fails
//! can itself take an endpoint out of rotation; [`EndpointHealth`] and [`OutlierDetector`] add
//! active health checks and the comparison of success rates.

mod actor;
mod balancer;
mod breaker;
pub mod choice;
pub mod discovery;
mod endpoint_drain;
pub mod endpoint_list;
mod endpoint_state;
mod health_probes;
mod outlier;
pub mod pods;
mod retry_budget;
mod service_state;
mod verdict;

pub use self::{
    actor::{REST_AFTER, ServiceCommand, ServiceEnvironment, child},
    balancer::{
        Balancer, BalancerTarget, EndpointRank, LEVELS_MAX, LevelAllocator, LevelCapacity,
        LevelShares, TriedEndpoints,
    },
    breaker::{Breaker, BreakerRefusal, Permit, pick_and_admit},
    endpoint_drain::{DrainCommand, DrainError, DrainResult},
    endpoint_state::{EndpointState, InFlightRequest, RequestCounts},
    health_probes::{DueProbe, EndpointHealth, HealthChange, ProbeError, ProbeReply},
    outlier::OutlierDetector,
    retry_budget::RetryBudget,
    service_state::{
        EndpointSet, NameResolution, Prober, ServiceCounters, ServiceEndpoint, ServiceState,
    },
    verdict::{
        EndpointFailure, EndpointReport, EndpointVerdict, GrpcFailure, LastError, ServiceReport,
        VerdictReason,
    },
};

#[cfg(test)]
pub(crate) use self::endpoint_state::tests::epoch;
