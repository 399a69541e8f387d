//! The reports of `dynkv-admin` as JSON.

use axum::http::StatusCode;
use dynkv_admin::members::{Changes, Order, apply, plan, plan_hosts};
use dynkv_admin::{AdminError, hints, locate, problems, repairs, ring, status, transfers};
use dynkv_client::Client;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use crate::gateway::{Inner, Report, ReportError};
use crate::problem::Problem;

/// Makes the same reports as `dyn`: the value for [`Options::report`](crate::Options::report).
pub fn report(client: Client, report: Report) -> BoxFuture<'static, Result<Value, ReportError>> {
    Box::pin(async move { as_json(&client, report).await.map_err(report_error) })
}

pub(super) fn report_error(error: AdminError) -> ReportError {
    match error {
        AdminError::Request(_, source) => ReportError::Failed(source),
        AdminError::Invalid(reason) => ReportError::Invalid(reason),
        other => ReportError::Refused(other.to_string()),
    }
}

async fn as_json(client: &Client, report: Report) -> Result<Value, AdminError> {
    Ok(match report {
        Report::Status => json!(status::report(client).await),
        Report::Problems => json!(problems::report(client).await),
        Report::Ring => json!(ring::report(client)?),
        Report::Hints => json!(hints::report(client).await),
        Report::Transfers => json!(transfers::report(client, None).await?),
        Report::Repairs => json!(repairs::report(client).await),
        Report::Locate { bucket, key, versions } => {
            json!(locate::report(client, &bucket, &key, versions).await?)
        }
        Report::Plan(mut changes) => {
            let only_nodes = changes.as_object_mut().and_then(|all| all.remove("only_nodes"));
            let changes = Changes::from_json(changes)?;
            match only_nodes.map_or(Some(true), |value| value.as_bool()) {
                Some(true) => json!(plan(client, changes, None).await?),
                Some(false) => json!(plan_hosts(client, changes, None).await?),
                None => return Err(AdminError::Invalid("only_nodes: give true or false".into())),
            }
        }
        Report::Apply(order) => json!(apply(client, &Order::from_json(order)?).await?),
    })
}

/// Has the program make a report.
pub(crate) async fn make_report(gateway: &Inner, report: Report) -> Result<Value, Problem> {
    let Some(make) = gateway.options.report else {
        return Err(Problem::new(
            StatusCode::NOT_IMPLEMENTED,
            "no_reports",
            "this gateway makes no reports",
            "Use the gateway of `dyn`, or set `Options::report` to `dynkv_http::report`.",
        ));
    };
    make(gateway.client.clone(), report).await.map_err(problem)
}

pub(super) fn problem(error: ReportError) -> Problem {
    match error {
        ReportError::Invalid(reason) => Problem::invalid(reason),
        ReportError::Refused(reason) => {
            let advice = "Repeat the request when this has changed.";
            Problem::new(StatusCode::CONFLICT, "refused", reason, advice)
        }
        ReportError::Failed(error) => error.into(),
    }
}
