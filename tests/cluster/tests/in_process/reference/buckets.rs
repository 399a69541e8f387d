//! The reference of bucket properties, from their types and their defaults.

use dynkv_proto::{BucketError, Buckets};
use serde_json::Value;

use super::{
    page::{Page, code},
    source::{before, between, members, read},
};

const INTRODUCTION: &str = "
# Bucket properties

The properties of a bucket set its quorums, its limits, and what happens to concurrent writes. A
bucket exists as soon as it is used, and has the defaults until an admin sets other values:

```sh
dyn bucket set sessions ttl=30m delete_wins=true value_bytes_max=64KiB
dyn bucket show sessions
```

Properties that the command does not name stay as they are. Sizes and times may have units, and
`none` removes a property whose default is none. Over [HTTP](../http.md), `PUT /v1/buckets/BUCKET`
takes the properties as a JSON object.

In the table, `n` is the number of nodes that store each key: 3, unless the cluster was given
another `--replicas`. The numbers are those for 3. With [regions](../regions.md), the defaults of
`r` and `w` are a majority of the replicas in the client's region, and at least 2. A single request
can override `r`, `w`, `dw`, `pr`, `pw` and `quorum`.
";

pub(super) fn page() -> Page {
    let mut fields = members(&read("crates/proto/src/data/bucket.rs"), "struct BucketProperties");
    fields.extend(members(&read("crates/admin/src/bucket.rs"), "struct BucketSettings"));
    fields.retain(|field| field.name != "change");
    // Users are shown this list of names.
    let refusal = BucketError::Property { property: String::new() }.to_string();
    let names: Vec<_> = between(&refusal, "use one of ", "\n").split(", ").collect();
    assert_eq!(names.len(), fields.len(), "each property needs a field, and a name in: {refusal}");

    let defaults = dynkv_http::json::bucket_with_ttl("", &Buckets::default());
    let rows = fields.iter().map(|field| {
        // A field and its member in JSON may have a unit in their names.
        let stem = field.name.rsplit_once('_').map_or("", |(stem, _)| stem);
        let name = [field.name.as_str(), stem].into_iter().find(|it| names.contains(it));
        let name = name.unwrap_or_else(|| panic!("{} is missing in: {refusal}", field.name));
        let default = match defaults.get(&field.name) {
            None => panic!("{} is missing in the JSON of a bucket", field.name),
            Some(Value::Null) => "none".into(),
            Some(value) => code(value.to_string().trim_matches('"')),
        };
        let (meaning, in_words) = (field.meaning(), field.meaning().split_once(" Default: "));
        let default = match in_words.map(|(_, words)| words.trim_end_matches('.')) {
            Some(words) if words.contains(' ') => format!("{default} ({words})"),
            _ => default,
        };
        let name = match name == field.name {
            true => code(name),
            false => format!("`{name}` (in JSON `{}`)", field.name),
        };
        [name, default, before(meaning, " Default: ").into()]
    });
    let mut page = Page::default();
    page.add(INTRODUCTION);
    page.table(["property", "default", "meaning"], &rows.collect::<Vec<_>>());
    page
}
