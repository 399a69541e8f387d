//! The reference of settings, from the types of the files and from the options of `dyn`.

use std::collections::BTreeMap;

use super::{
    commands::{Argument, add_table, below, definition},
    page::{Page, code},
    source::{before, between, listed, literals, members, read, read_all},
};

const NODE: &str = r#"
# Settings

This page describes how to configure a [node](#a-node), a [gateway](#a-gateway) and a
[client](#the-cluster-file), and lists the [environment variables](#environment-variables).
Quorums and limits on data are [properties of buckets](bucket-properties.md) instead.

## A node

A node reads a TOML file. `dyn node config` prints one with comments, and
`dyn node start --config node.toml` uses it. A small file looks like this:

```toml
data_dir = "data"
listen = "10.0.0.1:7400"
seeds = ["10.0.0.2:7400", "10.0.0.3:7400"]
ca = "ca.pem"
certificate = "n1.pem"
key = "n1.key"
```

Each setting also has an option of `dyn node start` and an environment variable. The option
overrides the variable, and the variable overrides the file. Relative paths in the file start at the
folder of the file. A setting whose option may be repeated is a list in the file.

A node *reloads* on SIGHUP, and when its configuration file or one of its certificate files changes.
A reload interrupts no request. The last column says whether a reload applies the setting; if not,
restart the node.
"#;

const GATEWAY: &str = "
## A gateway

A node with the setting `http` has a gateway of its own, which the settings above configure. A
separate gateway has no configuration file. It takes a [cluster file](#the-cluster-file), and these
options of `dyn gateway` or their variables:
";

const GATEWAY_RELOAD: &str = "
A gateway reloads on SIGHUP, and when one of its files changes. It then reads the certificates, the
key and the seeds in its cluster file again, and the certificate and the key for HTTPS. To change an
option, restart the gateway.
";

const CLUSTER_FILE: &str = "
## The cluster file

The cluster file is a TOML file with everything that a client needs to reach a cluster. `dyn dev`,
`dyn cluster init` and `dyn cert client` write such files. The commands of `dyn`, a separate gateway
and the Rust client read them. Keep the file secret, because its key gives access to the cluster.

`dyn` uses the file that `--cluster` names, or else the one in `DYN_CLUSTER`, or else that of
`dyn dev`. A Rust program applies a changed file with `Client::renew`.
";

const VARIABLES: &str = "
## Environment variables

An empty variable counts as not set. The variables of nodes and gateways are in the tables above.
`dyn` also reads these variables:
";

const REGION: &str = "The [region](../regions.md) in which the client runs.";

pub(super) fn page() -> Page {
    let (mut page, root) = (Page::default(), definition());
    let node = root.find_subcommand("node").and_then(|node| node.find_subcommand("start"));
    let node = Argument::all_of(node.expect("dyn node start"));
    let gateway = Argument::all_of(root.find_subcommand("gateway").expect("dyn gateway"));
    add_node(&mut page, node.clone());

    page.add(GATEWAY);
    add_table(&mut page, &gateway);
    page.add(GATEWAY_RELOAD);

    page.add(CLUSTER_FILE);
    let fields = members(&read("crates/client/src/cluster_file.rs"), "struct ClusterFile");
    let rows = fields.iter().map(|field| {
        let required = if field.kind.starts_with("Option<") { "no" } else { "yes" };
        [code(&field.name), field.meaning().into(), required.into()]
    });
    // It is a setting of the file, but no field of the struct.
    let region = [code("region"), REGION.into(), "no".into()];
    page.table(["setting", "meaning", "required"], &Vec::from_iter(rows.chain([region])));

    page.add(VARIABLES);
    let others = listed(&read("crates/cli/src/environment.rs"));
    let mut rows: BTreeMap<_, _> = others.into_iter().map(|(it, text)| (code(&it), text)).collect();
    for argument in below(&root).into_iter().flat_map(Argument::all_of) {
        let is_above = node.contains(&argument) || gateway.contains(&argument);
        if !argument.variable.is_empty() && !is_above {
            let text = format!("Like {}. {}", argument.usage, argument.meaning);
            rows.entry(argument.variable).or_insert(text);
        }
    }
    page.table(["variable", "meaning"], &rows.into_iter().map(Into::into).collect::<Vec<_>>());
    check_variables(&page.text());
    page
}

fn add_node(page: &mut Page, mut options: Vec<Argument>) {
    page.add(NODE);
    let mut rows = Vec::new();
    for field in members(&read("crates/daemon/src/config.rs"), "struct NodeFile") {
        // The option of a list is in the singular.
        let name = field.name.replace('_', "-");
        let at = options.iter().position(|it| it.long == name || format!("{}s", it.long) == name);
        let option = options.remove(at.unwrap_or_else(|| panic!("{name} needs an option")));
        let names = format!("`--{}` {}", option.long, option.variable);
        let default = if option.default.is_empty() { "not set".into() } else { option.default };
        let reload = field.paragraph(0).unwrap_or("no").into();
        rows.push([code(&field.name), names.trim().into(), option.meaning, default, reload]);
    }
    page.table(["setting", "option and variable", "meaning", "default", "reload"], &rows);
    page.paragraph(
        "A node does not start without `listen`, `ca`, `certificate` and `key`. With the engine \
         `disk` it also needs `data_dir`. These options have no setting in the file:",
    );
    add_table(page, &options);
}

/// Checks that the page has each variable that the code reads without clap.
fn check_variables(page: &str) {
    let sources = ["cli", "client", "daemon", "import"]
        .map(|name| read_all(&format!("crates/{name}/src")))
        .concat();
    let calls = sources.split("env::var").skip(1).map(|call| before(call, ")"));
    let constants = sources.split("const VARIABLE").skip(1).map(|it| between(it, "=", ";"));
    let names: Vec<_> = calls.chain(constants).flat_map(literals).collect();
    assert!(names.len() > 5, "the variables were not found");
    for name in names {
        assert!(page.contains(&code(name)), "describe {name} in cli/src/environment.rs");
    }
}
