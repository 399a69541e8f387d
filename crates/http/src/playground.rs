//! `/v1/dev`: the state of a development cluster, and what its user does to it.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use serde_json::Value;

type Answer = Pin<Box<dyn Future<Output = Result<Value, String>> + Send>>;

/// Controls a development cluster. Only the gateway of `dyn dev` has one; others answer `/v1/dev`
/// like any unknown path.
#[derive(Clone)]
pub struct Playground(Arc<dyn Fn(Option<Value>) -> Answer + Send + Sync>);

impl Playground {
    /// `act` gets an action as JSON, or `None` if it is only to show the state. It returns the
    /// state after the action, or the reason why it did nothing.
    pub fn new<F>(act: impl Fn(Option<Value>) -> F + Send + Sync + 'static) -> Playground
    where
        F: Future<Output = Result<Value, String>> + Send + 'static,
    {
        Playground(Arc::new(move |action| Box::pin(act(action))))
    }

    pub(crate) fn act(&self, action: Option<Value>) -> Answer {
        (self.0)(action)
    }
}

impl fmt::Debug for Playground {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Playground").finish_non_exhaustive()
    }
}
