//! The standard health service: whether this process is ready, as `GET /readyz`.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::stream::{self};
use tokio::time::sleep;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_server};

use crate::gateway::Inner;
use crate::probes::not_ready;
use crate::problem::Problem;

/// How often the health is checked for a client that watches it.
const PERIOD: Duration = Duration::from_secs(1);

pub(super) struct Health {
    pub(super) gateway: Arc<Inner>,
}

async fn status(gateway: &Inner) -> ServingStatus {
    match not_ready(gateway).await.is_empty() {
        true => ServingStatus::Serving,
        false => ServingStatus::NotServing,
    }
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

/// Whether the client asks for the whole process, or for a service that exists.
fn is_known(service: &str) -> bool {
    ["", "dynkv.v1.Store"].contains(&service)
}

#[tonic::async_trait]
impl health_server::Health for Health {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let service = &request.get_ref().service;
        if !is_known(service) {
            return Err(Status::not_found(format!("there is no service {service:?}")));
        }
        Ok(Response::new(answer(status(&self.gateway).await)))
    }

    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        if !is_known(&request.get_ref().service) {
            // The protocol demands this, because the service may appear later.
            let unknown = answer(ServingStatus::ServiceUnknown);
            let never = stream::pending();
            let statuses = futures_util::StreamExt::chain(stream::iter([Ok(unknown)]), never);
            return Ok(Response::new(Box::pin(statuses)));
        }
        let gateway = self.gateway.clone();
        let waits =
            gateway.waiting.clone().try_acquire_owned().map_err(|_| {
                Status::from(Problem::overloaded("too many requests wait for changes"))
            })?;
        let statuses =
            stream::unfold((gateway, waits, None), |(gateway, waits, known)| async move {
                let status = loop {
                    let status = status(&gateway).await;
                    if Some(status) != known {
                        break status;
                    }
                    sleep(PERIOD).await;
                };
                Some((Ok(answer(status)), (gateway, waits, Some(status))))
            });
        Ok(Response::new(Box::pin(statuses)))
    }
}
