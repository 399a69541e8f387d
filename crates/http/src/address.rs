//! Reads bucket, key and parameters from a request's URL.

use std::borrow::Cow;
use std::time::Duration;

use axum::http::Uri;
use bytes::Bytes;
use dynkv_client::proto::check_bucket_name;
use dynkv_client::typed::parse_time;
use percent_encoding::percent_decode_str;

use crate::problem::Problem;

/// The longest time that a request may take, and wait for a change.
const TIME_MAX: Duration = Duration::from_secs(60);

/// A key and its bucket.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Address {
    pub(crate) bucket: String,
    pub(crate) key: Bytes,
}

/// Reads `BUCKET` or `BUCKET/KEY`, both percent-encoded. The key may contain further slashes.
pub(crate) fn parse_path(path: &str) -> Result<(String, Option<Bytes>), Problem> {
    let (bucket, key) = match path.split_once('/') {
        Some((bucket, key)) => (bucket, Some(key)),
        None => (path, None),
    };
    let bucket = parse_bucket(bucket)?;
    match key {
        None => Ok((bucket, None)),
        Some("") => Err(Problem::invalid(format!(
            "the key is empty: write /v1/kv/{bucket}/KEY, or /v1/kv/{bucket} to list the bucket"
        ))),
        Some(key) => Ok((bucket, Some(Cow::from(percent_decode_str(key)).into_owned().into()))),
    }
}

pub(crate) fn parse_bucket(text: &str) -> Result<String, Problem> {
    let bucket = percent_decode_str(text).decode_utf8().map_err(|_| {
        Problem::invalid("the name of the bucket is not UTF-8: percent-encode its UTF-8 bytes")
    })?;
    check_bucket_name(&bucket).map_err(|error| Problem::invalid(error.to_string()))?;
    Ok(bucket.into_owned())
}

/// The names and values of the parameters.
fn decoded(uri: &Uri) -> impl Iterator<Item = (String, Vec<u8>)> {
    let decode = |text: &str| -> Vec<u8> { percent_decode_str(&text.replace('+', " ")).collect() };
    let parts = uri.query().unwrap_or_default().split('&').filter(|part| !part.is_empty());
    parts.map(move |part| {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        (String::from_utf8_lossy(&decode(name)).into_owned(), decode(value))
    })
}

/// Whether a read also prolongs its key, which makes it a write.
pub(crate) fn touches(uri: &Uri) -> bool {
    decoded(uri).any(|(name, _)| name == "touch")
}

/// The parameters behind the question mark.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Query(Vec<(String, Vec<u8>)>);

impl Query {
    /// Reads the parameters. Refuses any that is not in `known`: an ignored quorum would do harm.
    pub(crate) fn parse(uri: &Uri, known: &[&str]) -> Result<Query, Problem> {
        let mut parameters: Vec<(String, Vec<u8>)> = Vec::new();
        for (name, value) in decoded(uri) {
            if !known.contains(&name.as_str()) {
                let known = match known {
                    [] => "this request takes none".to_owned(),
                    known => format!("use {}", known.join(", ")),
                };
                return Err(Problem::invalid(format!("there is no parameter {name:?}: {known}")));
            }
            if parameters.iter().any(|(other, _)| *other == name) {
                return Err(Problem::invalid(format!("the parameter {name} is given twice")));
            }
            parameters.push((name, value));
        }
        Ok(Query(parameters))
    }

    pub(crate) fn bytes(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(other, _)| other == name).map(|(_, value)| &value[..])
    }

    pub(crate) fn text(&self, name: &str) -> Option<String> {
        self.bytes(name).map(|value| String::from_utf8_lossy(value).into_owned())
    }

    /// Reads a parameter that is true or false, in any case. Its name alone means true.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, Problem> {
        let Some(text) = self.text(name) else { return Ok(false) };
        match text.to_ascii_lowercase().as_str() {
            "" | "true" | "1" | "yes" | "on" => Ok(true),
            "false" | "0" | "no" | "off" => Ok(false),
            _ => Err(Problem::invalid(format!("{name} is {text:?}: write true or false"))),
        }
    }

    pub(crate) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>, Problem> {
        let Some(text) = self.text(name) else { return Ok(None) };
        text.parse().map(Some).map_err(|_| {
            Problem::invalid(format!("{name} is {text:?}: write a whole number, not too large"))
        })
    }

    /// Reads `500ms`, `5s` or plain seconds.
    pub(crate) fn duration(&self, name: &str) -> Result<Option<Duration>, Problem> {
        let Some(text) = self.text(name) else { return Ok(None) };
        match parse_time(&text, Duration::from_secs(1)) {
            Some(time) if time >= Duration::from_millis(1) && time <= TIME_MAX => Ok(Some(time)),
            _ => Err(Problem::invalid(format!(
                "{name} is {text:?}: write a time from 1ms to 60s, for example 500ms or 30s"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn paths_name_buckets_and_keys() {
        let parse = |path| parse_path(path).map_err(|problem| problem.detail);
        let of =
            |bucket: &str, key: &[u8]| Ok((bucket.to_owned(), Some(Bytes::copy_from_slice(key))));
        assert_eq!(parse("carts"), Ok(("carts".into(), None)));
        assert_eq!(parse("carts/alice"), of("carts", b"alice"));
        assert_eq!(parse("carts/a/b%2Fc%20d+e"), of("carts", b"a/b/c d+e"));
        assert_eq!(parse("d%C3%BCne/%ff%00"), of("düne", &[0xff, 0]));
        for path in ["", "/", "/alice", "carts/", "%ff/x", "a%2Fb/x", "a%0Ab/x"] {
            assert!(parse(path).is_err(), "{path}");
        }
    }

    #[test]
    fn parameters_are_checked() {
        let query = |text: &str| Query::parse(&format!("/x?{text}").parse().unwrap(), &["r", "t"]);
        assert_eq!(query("r=2").unwrap().number::<u8>("r"), Ok(Some(2)));
        assert!(query("r=300").unwrap().number::<u8>("r").is_err());
        assert!(query("R=2").is_err() && query("r=1&r=2").is_err());
        assert_eq!(query("t=a%2Bb+c").unwrap().bytes("t"), Some(&b"a+b c"[..]));
        let flag = |text| query(text).unwrap().flag("t").ok();
        assert_eq!(["t", "t=True", "t=1", "t=on"].map(flag), [Some(true); 4]);
        assert_eq!(["r=1", "t=False", "t=0", "t=no"].map(flag), [Some(false); 4]);
        assert_eq!(["t=None", "t=null", "t=2"].map(flag), [None; 3]);
        let time = |text: &str| query(&format!("t={text}")).unwrap().duration("t").ok().flatten();
        assert_eq!(time("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(time("30"), Some(Duration::from_secs(30)));
        for text in ["0", "61s", "x", "", "-1", "18446744073709551615s1000ms"] {
            assert_eq!(time(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn encoded_keys_survive(key in prop::collection::vec(any::<u8>(), 1..40)) {
            let path = format!("b/{}", percent_encoding::percent_encode(&key, percent_encoding::NON_ALPHANUMERIC));
            prop_assert_eq!(parse_path(&path).unwrap().1.unwrap(), key);
        }
    }
}
