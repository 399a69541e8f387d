//! Generates five pages in `docs/reference` from the code, and checks that they are current.

mod buckets;
mod commands;
mod errors;
mod metrics;
mod page;
mod settings;
mod source;

use std::{env, fs};

use self::page::Page;

const REGENERATE: &str = ".ci/record";

/// Compares `page` with its file, or writes the file.
fn check(name: &str, page: &Page) {
    let path = source::root().join("docs/reference").join(name);
    let wanted = format!(
        "<!-- Generated from the code. Do not edit this page, but change the code and run:\n\
         {REGENERATE}\n-->\n\n{}",
        page.text()
    );
    if env::var_os("DYNKV_RECORD").is_some() {
        return fs::write(path, wanted).expect("a writable checkout");
    }
    let found = fs::read_to_string(path).unwrap_or_default();
    let difference = wanted.lines().zip(found.lines()).find(|(wanted, found)| wanted != found);
    let (code, page) = difference.unwrap_or(("(another length)", "(another length)"));
    assert!(
        found == wanted,
        "docs/reference/{name} is not current.\ncode: {code}\npage: {page}\nRun: {REGENERATE}"
    );
}

#[test]
fn commands_are_current() {
    check("commands.md", &commands::page());
}

#[test]
fn settings_are_current() {
    check("settings.md", &settings::page());
}

#[test]
fn bucket_properties_are_current() {
    check("bucket-properties.md", &buckets::page());
}

#[test]
fn errors_are_current() {
    check("errors.md", &errors::page());
}

#[tokio::test]
async fn metrics_are_current() {
    check("metrics.md", &metrics::page().await);
}
