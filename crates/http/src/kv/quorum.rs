//! The parameter `quorum` of reads, writes and listings.

use std::borrow::Cow;

use dynkv_client::{Client, Quorum};

use crate::address::Query;
use crate::problem::Problem;

pub(crate) fn parse(name: &str) -> Result<Quorum, Problem> {
    name.parse::<Quorum>().map_err(|error| Problem::invalid(error.to_string()))
}

pub(crate) fn of(query: &Query) -> Result<Option<Quorum>, Problem> {
    query.text("quorum").as_deref().map(parse).transpose()
}

/// The client for all parts of a request that may name a quorum.
pub(crate) fn client(client: &Client, quorum: Option<Quorum>) -> Cow<'_, Client> {
    quorum.map_or(Cow::Borrowed(client), |quorum| Cow::Owned(client.with_quorum(quorum)))
}
