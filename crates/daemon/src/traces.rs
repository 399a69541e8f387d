//! Traces for OpenTelemetry.
//!
//! Spans are those of detailed logs. Each process has traces of its own; those of one write have
//! the same `put_id`.

use std::env;
use std::future::pending;
use std::sync::OnceLock;
use std::thread;

use opentelemetry::trace::TracerProvider;
use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tokio::runtime;
use tracing::{Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::FilterFn;
use tracing_subscriber::registry::LookupSpan;

use crate::DaemonError;

/// The standard variables for the address of the collector. Without them, there are no traces.
const VARIABLES: [&str; 2] = ["OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"];

static PROVIDER: OnceLock<SdkTracerProvider> = OnceLock::new();

/// Sends the spans of all parts of dynkv to the collector.
pub(crate) fn layer<S>() -> Result<Option<impl Layer<S>>, DaemonError>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    if VARIABLES.into_iter().all(|name| env::var_os(name).is_none_or(|value| value.is_empty())) {
        return Ok(None);
    }
    let failed = |error: String| {
        DaemonError::Usage(format!("no traces can be sent ({error}): correct {}", VARIABLES[0]))
    };
    // The exporter's connection needs a runtime for as long as the process runs.
    let runtime = runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| failed(error.to_string()))?;
    let exporter = {
        let _entered = runtime.enter();
        SpanExporter::builder().with_tonic().build().map_err(|error| failed(error.to_string()))?
    };
    thread::spawn(move || runtime.block_on(pending::<()>()));
    let provider = SdkTracerProvider::builder()
        .with_batch_exporter(exporter)
        .with_resource(Resource::builder().with_service_name("dynkv").build())
        .build();
    let tracer = provider.tracer("dynkv");
    PROVIDER.get_or_init(|| provider);
    // The span of a node lasts as long as the process. Without it, each request is a trace.
    let is_wanted =
        |span: &Metadata<'_>| span.target().starts_with("dynkv") && span.name() != "node";
    let filter = FilterFn::new(is_wanted).with_max_level_hint(Level::DEBUG);
    Ok(Some(tracing_opentelemetry::layer().with_tracer(tracer).with_filter(filter)))
}

/// Sends the last spans.
pub fn stop() {
    if let Some(provider) = PROVIDER.get()
        && let Err(error) = provider.shutdown()
    {
        tracing::debug!(%error, "the last traces were not sent");
    }
}
