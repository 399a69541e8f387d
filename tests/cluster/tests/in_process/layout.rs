//! Rules for the layout and the language of the repository, checked with `cargo metadata` and by
//! reading the files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, iter,
    path::{Path, PathBuf},
};

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, Package};

/// The packages of the workspace on which each package may depend. Development dependencies are
/// free, since they do not concern users of a package.
const ALLOWED: &[(&str, &[&str])] = &[
    (
        "dynkv-cli",
        &[
            "dynkv-bench",
            "dynkv-daemon",
            "dynkv-import",
            "dynkv-node",
            "dynkv-datadir",
            "dynkv-store",
            "dynkv-redis",
            "dynkv-http",
            "dynkv-admin",
            "dynkv-client",
        ],
    ),
    (
        "dynkv-import",
        &["dynkv-datadir", "dynkv-store", "dynkv-http", "dynkv-admin", "dynkv-client"],
    ),
    (
        "dynkv-daemon",
        &["dynkv-node", "dynkv-store", "dynkv-redis", "dynkv-http", "dynkv-admin", "dynkv-client"],
    ),
    ("dynkv-bench", &["dynkv-admin", "dynkv-client"]),
    ("dynkv-redis", &["dynkv-http", "dynkv-admin", "dynkv-client"]),
    ("dynkv-http", &["dynkv-admin", "dynkv-client"]),
    ("dynkv-admin", &["dynkv-client"]),
    (
        "dynkv-node",
        &[
            "dynkv-datadir",
            "dynkv-replica",
            "dynkv-net",
            "dynkv-proto",
            "dynkv-ring",
            "dynkv-vclock",
            "dynkv-merkle",
            "dynkv-gossip",
            "dynkv-quorum",
            "dynkv-pace",
            "dynkv-partition",
            "dynkv-store",
            "dynkv-state",
        ],
    ),
    ("dynkv-datadir", &["dynkv-replica", "dynkv-proto", "dynkv-ring", "dynkv-store"]),
    (
        "dynkv-replica",
        &[
            "dynkv-merkle",
            "dynkv-partition",
            "dynkv-proto",
            "dynkv-ring",
            "dynkv-state",
            "dynkv-store",
            "dynkv-vclock",
        ],
    ),
    ("dynkv-client", &["dynkv-net", "dynkv-proto", "dynkv-ring", "dynkv-vclock"]),
    // Certificates contain node ids, which the ring defines.
    ("dynkv-net", &["dynkv-proto", "dynkv-ring"]),
    (
        "dynkv-proto",
        &["dynkv-partition", "dynkv-quorum", "dynkv-ring", "dynkv-state", "dynkv-vclock"],
    ),
    ("dynkv-state", &["dynkv-vclock"]),
    ("dynkv-partition", &["dynkv-vclock"]),
    ("dynkv-ring", &["dynkv-gossip", "dynkv-merkle", "dynkv-vclock"]),
    ("dynkv-vclock", &["dynkv-gossip"]),
    ("dynkv-merkle", &[]),
    ("dynkv-gossip", &[]),
    ("dynkv-quorum", &[]),
    ("dynkv-pace", &[]),
    ("dynkv-store", &["dynkv-ring"]),
];

/// Packages that stand alone: only a feature that a user turns on joins them with another package.
const ALONE: [&str; 4] = ["dynkv-ring", "dynkv-vclock", "dynkv-merkle", "dynkv-gossip"];

/// Libraries that only these packages may use, even for development.
const HIDDEN: &[(&str, &[&str])] = &[
    ("quinn", &["dynkv-net"]),
    ("quinn-proto", &["dynkv-net"]),
    ("rustls", &["dynkv-net"]),
    ("rcgen", &["dynkv-net"]),
    ("x509-parser", &["dynkv-net"]),
    ("fjall", &["dynkv-store"]),
    ("clap", &["dynkv-cli", "dynkv-import", "dynkv-daemon", "dynkv-bench"]),
];

/// Packages without I/O, and the libraries that they must not use: runtimes, sockets, clocks and
/// random numbers.
const PURE: &[&str] = &[
    "dynkv-partition",
    "dynkv-ring",
    "dynkv-vclock",
    "dynkv-merkle",
    "dynkv-gossip",
    "dynkv-quorum",
    "dynkv-state",
];
const IMPURE: &[&str] =
    &["tokio", "quinn", "rustls", "socket2", "fjall", "rand", "futures-util", "tracing"];

/// Libraries whose hidden items or private formats are used, so that any release may break them.
const PINNED: [&str; 2] = ["fjall", "lsm-tree"];

const LINES_MAX: usize = 700;

pub(crate) fn metadata() -> Metadata {
    MetadataCommand::new()
        .manifest_path(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"))
        .no_deps()
        .exec()
        .expect("cargo metadata")
}

fn members(metadata: &Metadata) -> Vec<&Package> {
    let members = metadata.workspace_packages();
    assert!(members.len() >= 8, "the workspace has lost members");
    members
}

/// Whether the package is for users.
fn is_published(package: &Package) -> bool {
    package.publish.as_ref().is_none_or(|registries| !registries.is_empty())
}

fn folder(package: &Package) -> &Path {
    package.manifest_path.parent().expect("a manifest is in a folder").as_std_path()
}

#[test]
fn packages_depend_on_lower_layers_only() {
    let metadata = metadata();
    for package in members(&metadata).into_iter().filter(|package| is_published(package)) {
        let allowed = ALLOWED.iter().find(|(name, _)| *name == package.name.as_str());
        let (_, allowed) =
            allowed.unwrap_or_else(|| panic!("say here what {} may depend on", package.name));
        for dependency in &package.dependencies {
            if dependency.kind != DependencyKind::Development && dependency.path.is_some() {
                assert!(
                    allowed.contains(&dependency.name.as_str()),
                    "{} must not depend on {}",
                    package.name,
                    dependency.name
                );
            }
        }
    }
}

#[test]
fn small_packages_are_joined_by_features_only() {
    let metadata = metadata();
    for package in members(&metadata) {
        let name = package.name.as_str();
        if !ALONE.contains(&name) {
            continue;
        }
        assert!(!package.features.contains_key("default"), "{name} has default features");
        for dependency in &package.dependencies {
            if dependency.kind != DependencyKind::Development && dependency.path.is_some() {
                assert!(dependency.optional, "{name}: {} must be optional", dependency.name);
            }
        }
    }
}

#[test]
fn libraries_are_used_by_their_owners_only() {
    let metadata = metadata();
    for package in members(&metadata).into_iter().filter(|package| is_published(package)) {
        for dependency in &package.dependencies {
            let hidden = HIDDEN.iter().find(|(library, _)| *library == dependency.name);
            if let Some((library, users)) = hidden {
                assert!(users.contains(&package.name.as_str()), "only {users:?} may use {library}");
            }
            if PURE.contains(&package.name.as_str()) && dependency.kind == DependencyKind::Normal {
                assert!(
                    !IMPURE.contains(&dependency.name.as_str()),
                    "{} does no I/O and must not use {}",
                    package.name,
                    dependency.name
                );
            }
        }
    }
}

/// `Cargo.lock` binds neither the users of the crates nor `cargo install`.
#[test]
fn libraries_with_used_internals_are_pinned() {
    let metadata = metadata();
    let dependencies = || members(&metadata).into_iter().flat_map(|package| &package.dependencies);
    for library in PINNED {
        let uses = dependencies().filter(|dependency| dependency.name == library);
        let versions: Vec<String> = uses.map(|dependency| dependency.req.to_string()).collect();
        let is_exact =
            |version: &String| version.starts_with('=') && version.split('.').count() == 3;
        assert!(!versions.is_empty() && versions.iter().all(is_exact), "{library}: {versions:?}");
    }
}

#[test]
fn packages_are_described_and_inherit_settings() {
    let metadata = metadata();
    for package in members(&metadata) {
        let name = package.name.as_str();
        let manifest = fs::read_to_string(&package.manifest_path).expect("the manifest");
        for inherited in ["version", "edition", "rust-version", "license"] {
            assert!(
                manifest.contains(&format!("{inherited}.workspace = true\n")),
                "{name}: {inherited}"
            );
        }
        assert!(manifest.contains("[lints]\nworkspace = true\n"), "{name}: lints");
        assert!(package.description.is_some(), "{name}: description");
        let readme = folder(package).join("README.md");
        assert!(fs::metadata(readme).is_ok_and(|readme| readme.len() > 0), "{name}: README.md");

        let in_crates = folder(package).parent().is_some_and(|parent| parent.ends_with("crates"));
        assert_eq!(
            is_published(package),
            in_crates,
            "{name}: what is under crates/ is published, nothing else"
        );
        if is_published(package) {
            for licence in ["LICENSE-APACHE", "LICENSE-MIT"] {
                assert!(folder(package).join(licence).is_file(), "{name}: {licence}");
            }
            assert!((1..=5).contains(&package.keywords.len()), "{name}: keywords");
            assert!(!package.categories.is_empty(), "{name}: categories");
            assert!(package.readme.is_some(), "{name}: readme");
        }
    }
}

/// The reader of a package has no other files than those of the package.
#[test]
fn readmes_of_packages_need_no_repository() {
    let metadata = metadata();
    for package in members(&metadata).into_iter().filter(|package| is_published(package)) {
        let readme = fs::read_to_string(folder(package).join("README.md")).expect("the README");
        for outside in ["repository", "`docs/", "`ops/", "](../"] {
            assert!(!readme.contains(outside), "{}: README.md has {outside}", package.name);
        }
    }
}

#[test]
fn versions_are_in_the_root_manifest_only() {
    let metadata = metadata();
    for package in members(&metadata) {
        let manifest = fs::read_to_string(&package.manifest_path).expect("the manifest");
        let mut section = "";
        for line in manifest.lines().map(str::trim) {
            if line.starts_with('[') {
                section = line;
            } else if section.ends_with("dependencies]")
                && line.contains('=')
                && !line.starts_with('#')
            {
                // A crate cannot switch off the features that the workspace has switched on.
                let only_here = line.contains("default-features = false");
                assert!(
                    line.contains("workspace = true") || only_here,
                    "{}: {line}: name the version in the root manifest",
                    package.name
                );
            }
        }
    }
}

#[test]
fn source_files_are_short_and_contain_no_unsafe_code() {
    let metadata = metadata();
    let root = metadata.workspace_root.as_std_path();
    let mut long = BTreeSet::new();
    let mut found = 0;
    for package in members(&metadata) {
        for folder in ["src", "tests", "examples", "benches"] {
            walk(&folder_of(package, folder), &mut |path, text| {
                found += 1;
                let shown = path.strip_prefix(root).unwrap_or(path).display().to_string();
                let lines = text.lines().count();
                if lines > LINES_MAX {
                    long.insert(format!("{shown}: {lines} lines"));
                }
                // Joined here, so that this line is no finding.
                let unsafe_word = ["un", "safe"].concat();
                let code = |line: &str| line.split("//").next().unwrap_or_default().to_owned();
                let bad = text.lines().map(code).find(|line| {
                    line.split(|c: char| !c.is_alphanumeric() && c != '_')
                        .any(|word| word == unsafe_word)
                });
                assert_eq!(bad, None, "{shown}");
            });
        }
    }
    assert!(found > 50, "the sources were not found");
    assert!(long.is_empty(), "split along a seam: {long:?}");
}

#[test]
fn every_kind_of_message_is_fuzzed() {
    let root = metadata().workspace_root;
    let read = |path: &str| fs::read_to_string(root.join(path)).expect(path).to_lowercase();
    let source = read("crates/proto/src/kinds.rs").replace('_', "");
    let kinds: Vec<_> = source
        .lines()
        .filter_map(|line| Some(line.strip_prefix("pub const ")?.split_once(": u16")?.0))
        .filter(|kind| *kind != "reply")
        .collect();
    assert!(kinds.len() > 90, "the kinds were not found");
    let target = read("fuzz/fuzz_targets/messages.rs");
    for kind in kinds {
        assert!(target.split_whitespace().any(|name| name == kind), "fuzz the message {kind}");
    }
}

/// Files of a crate that may import each other in a circle, at most.
const CIRCLE_MAX: usize = 5;

/// The row of each name in the documentation of a file of `dynkv-node`, if that has rows.
fn rows(file: &str) -> Option<BTreeMap<String, usize>> {
    let text = fs::read_to_string(node_sources().join(file)).ok()?;
    let (_, rest) = text.split_once("in lower rows.")?;
    let rows = rest.split("//! ```text\n").nth(1)?.split("//! ```").next()?.lines().enumerate();
    let names = |(row, text): (usize, &str)| {
        Vec::from_iter(text.split(' ').skip(1).map(|name| (name.to_owned(), row)))
    };
    Some(rows.flat_map(names).collect())
}

/// Each module uses only those in lower rows, and so does each part of a folder with rows.
#[test]
fn node_modules_depend_on_lower_layers_only() {
    let modules = rows("lib.rs").expect("rows of modules");
    let folders = modules.keys().filter_map(|it| Some((&**it, rows(&format!("{it}/mod.rs"))?)));
    let folders: BTreeMap<&str, _> = folders.collect();
    assert_eq!((modules.len(), folders.len()), (20, 4));
    let name = |path: &str, depth| path.split("::").nth(depth).unwrap_or_default().to_owned();
    for (file, used) in &imports(&node_sources()) {
        for other in used {
            let is_within = name(file, 0) == name(other, 0);
            let rows = if is_within { folders.get(&*name(file, 0)) } else { Some(&modules) };
            let Some(rows) = rows else { continue };
            let [own, theirs] = [file, other].map(|path| {
                let row = rows.get_key_value(&name(path, is_within.into()));
                row.or(rows.get_key_value("*")).unwrap_or_else(|| panic!("give {path} a row"))
            });
            assert!(
                own.0 == theirs.0 || own.1 < theirs.1,
                "{file} must not use {other}: see the rows in lib.rs and mod.rs"
            );
        }
    }
}

#[test]
fn files_do_not_import_each_other_in_large_circles() {
    let (metadata, mut large) = (metadata(), BTreeSet::new());
    for package in members(&metadata).into_iter().filter(|package| is_published(package)) {
        let (name, imports) = (&package.name, imports(&folder_of(package, "src")));
        let reachable: BTreeMap<_, _> =
            imports.keys().map(|file| (file, reachable(&imports, file))).collect();
        for (file, others) in &reachable {
            let circle: Vec<_> =
                others.iter().filter(|other| reachable[**other].contains(file)).collect();
            large.extend((circle.len() > CIRCLE_MAX).then(|| format!("{name}: {circle:?}")));
        }
    }
    assert!(large.is_empty(), "these files import each other: {large:#?}");
}

#[test]
fn only_commands_import_commands() {
    for (file, used) in imports(&node_sources().join("../../cli/src")) {
        let is_command = |file: &String| file.starts_with("commands") || file == "args";
        assert!(is_command(&file) || !used.iter().any(is_command), "{file} uses {used:?}");
    }
}

/// The files that `file` imports, directly or not.
fn reachable<'a>(
    imports: &'a BTreeMap<String, BTreeSet<String>>,
    file: &'a str,
) -> BTreeSet<&'a String> {
    let (mut seen, mut next) = (BTreeSet::new(), vec![file]);
    while let Some(file) = next.pop() {
        next.extend(imports[file].iter().filter(|other| seen.insert(*other)).map(String::as_str));
    }
    seen
}

fn node_sources() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/node/src")
}

/// The files of a crate, by module path, each with the files that its `use crate::` lines name,
/// and the neighbours that its `use super::` lines name. A re-exported item counts for the file that
/// defines it. Tests may use everything.
fn imports(folder: &Path) -> BTreeMap<String, BTreeSet<String>> {
    let (mut sources, mut exported) = (BTreeMap::new(), BTreeMap::new());
    walk(folder, &mut |path, text| {
        let path = path.strip_prefix(folder).expect("a file of the crate");
        let module = path.with_extension("").to_string_lossy().replace('/', "::");
        let module = module.trim_end_matches("::mod");
        let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        exported.extend(re_exports(module, text));
        if module != "lib" && !module.ends_with("tests") && !module.ends_with("suite") {
            sources.insert(module.to_owned(), text.to_owned());
        }
    });
    assert!(folder.join("lib.rs").is_file(), "the files were not found");
    let file_of = |path: &str| {
        let chain = iter::successors(Some(path), |path| exported.get(*path).map(String::as_str));
        let mut path = chain.take(RE_EXPORTS_MAX).last()?;
        while !sources.contains_key(path) {
            path = path.rsplit_once("::")?.0;
        }
        Some(path.to_owned())
    };
    let imports = |(module, text): (&String, &String)| {
        let parent = module.rsplit_once("::").map_or(String::new(), |(it, _)| format!("{it}::"));
        let paths = [used(text, "use crate::", ""), used(text, "use super::", &parent)].concat();
        let files = paths.iter().filter_map(|(path, _)| file_of(path));
        (module.clone(), files.filter(|file| file != module).collect())
    };
    sources.iter().map(imports).collect()
}

/// How many re-exports of one item are followed.
const RE_EXPORTS_MAX: usize = 8;

/// The paths that `module` re-exports, each with the path that it stands for.
fn re_exports(module: &str, text: &str) -> Vec<(String, String)> {
    let here = if module == "lib" { String::new() } else { format!("{module}::") };
    let starts = ["pub use ", "pub(crate) use ", "pub(super) use "];
    let items = starts.into_iter().flat_map(|start| used(text, start, ""));
    let export = |(path, name): (String, String)| match path.strip_prefix("crate::") {
        Some(path) => (format!("{here}{name}"), path.to_owned()),
        None => (format!("{here}{name}"), format!("{here}{}", path.trim_start_matches("self::"))),
    };
    items.map(export).collect()
}

/// The items in the statements that begin with `start`: their paths after `prefix`, and their names.
fn used(text: &str, start: &str, prefix: &str) -> Vec<(String, String)> {
    let start = format!("\n{start}");
    let trees = text.split(&start).skip(1).filter_map(|rest| rest.split(';').next());
    let trees = trees.map(|tree| tree.replace(" as ", "=").split_whitespace().collect::<String>());
    let item = |path: String| match path.split_once('=') {
        Some((path, name)) => (path.to_owned(), name.to_owned()),
        None => (path.clone(), path.rsplit("::").next().unwrap_or_default().to_owned()),
    };
    trees.flat_map(|tree| paths_of(prefix, &tree)).map(item).collect()
}

#[test]
fn imports_follow_re_exports() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("b")).unwrap();
    for (file, text) in [
        ("lib.rs", "pub use a::A;\npub use b::{B as Renamed, Other};"),
        ("a.rs", "use crate::Renamed;"),
        ("b/mod.rs", "pub use self::c::B;"),
        ("b/c.rs", "use crate::{A as Own, Other};"),
    ] {
        fs::write(folder.path().join(file), format!("//! A file.\n{text}\n")).unwrap();
    }
    let imports = imports(folder.path());
    assert_eq!(Vec::from_iter(&imports["a"]), ["b::c"]);
    assert_eq!(Vec::from_iter(&imports["b::c"]), ["a", "b"]);
}

/// The paths in a tree of imports: `a::{b, c::d}` has `a::b` and `a::c::d`.
fn paths_of(prefix: &str, tree: &str) -> Vec<String> {
    let (mut paths, mut depth, mut begin) = (Vec::new(), 0, 0);
    for (at, character) in tree.char_indices().chain([(tree.len(), ',')]) {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                let part = &tree[begin..at];
                begin = at + 1;
                match part.split_once('{') {
                    Some((head, rest)) => {
                        let rest = rest.strip_suffix('}').expect("braces in pairs");
                        paths.extend(paths_of(&format!("{prefix}{head}"), rest));
                    }
                    None if part.is_empty() => {}
                    None => paths.push(format!("{prefix}{part}")),
                }
            }
            _ => {}
        }
    }
    paths
}

fn folder_of(package: &Package, name: &str) -> PathBuf {
    folder(package).join(name)
}

/// Calls `show` with every Rust file in `folder` and below it.
fn walk(folder: &Path, show: &mut impl FnMut(&Path, &str)) {
    for path in files_below(folder) {
        if path.extension().is_some_and(|extension| extension == "rs") {
            show(&path, &fs::read_to_string(&path).expect("UTF-8 sources"));
        }
    }
}

/// All files in `folder` and below it. Hidden directories, build directories and generated code are
/// left out.
pub(crate) fn files_below(folder: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(folder) else { return Vec::new() };
    let paths = entries.map(|entry| entry.expect("a readable folder").path());
    let is_source = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        !name.starts_with('.') && name != "target" && name != "generated"
    };
    let below = |path: PathBuf| if path.is_dir() { files_below(&path) } else { vec![path] };
    paths.filter(is_source).flat_map(below).collect()
}

/// A line of prose: a comment, or a line of a Markdown file.
struct Line {
    /// File and line number.
    at: String,
    text: String,
    /// Whether it belongs to an example or a drawing.
    is_code: bool,
}

fn prose() -> Vec<Line> {
    let metadata = metadata();
    let root = metadata.workspace_root.as_std_path();
    let mut prose = Vec::new();
    for path in files_below(root) {
        let signs: &[&str] = match path.extension().and_then(|extension| extension.to_str()) {
            Some("md") => &[""],
            Some("rs") => &["//"],
            Some("js" | "css") => &["//", "/*", "* "],
            Some("sh" | "py" | "toml" | "yml") => &["#"],
            _ => continue,
        };
        let text = fs::read_to_string(&path).expect("UTF-8 sources");
        let shown = path.strip_prefix(root).unwrap_or(&path).display();
        let mut is_code = false;
        for (number, line) in text.lines().enumerate() {
            is_code ^= line.contains("```");
            if signs.iter().any(|sign| line.trim_start().starts_with(sign)) {
                prose.push(Line {
                    at: format!("{shown}:{}", number + 1),
                    text: line.into(),
                    is_code,
                });
            }
        }
    }
    assert!(prose.len() > 1_000, "the files were not found");
    prose
}

/// Words that leave open which node, replica or client is meant.
const VAGUE_WORDS: [&str; 6] = ["whoever", "whom", "somebody", "nobody", "everybody", "anybody"];

#[test]
fn comments_name_nodes_replicas_and_clients() {
    let is_vague = |word: &str| VAGUE_WORDS.contains(&word.to_lowercase().as_str());
    let has_vague = |line: &Line| line.text.split(|c: char| !c.is_alphabetic()).any(is_vague);
    let found: Vec<String> = prose().into_iter().filter(has_vague).map(|line| line.at).collect();
    assert!(found.is_empty(), "say which node, replica or client is meant: {found:#?}");
}

/// Width of comments and Markdown in columns. Markdown tables and links may be longer.
const COLUMNS_MAX: usize = 100;

#[test]
fn comments_and_documents_are_wrapped() {
    let is_long = |line: &Line| {
        let text = line.text.trim_start_matches(['/', '!', '#', '*', ' ']);
        let may_be_long = line.is_code || text.starts_with('|') || text.contains("](");
        line.text.chars().count() > COLUMNS_MAX && !may_be_long
    };
    let long: Vec<String> = prose().into_iter().filter(is_long).map(|line| line.at).collect();
    assert!(long.is_empty(), "wrap at {COLUMNS_MAX} columns: {long:#?}");
}

#[test]
fn readme_is_short() {
    let path = metadata().workspace_root.as_std_path().join("README.md");
    let lines = fs::read_to_string(path).unwrap().lines().count();
    assert!(lines <= 120, "README.md has {lines} lines, the limit is 120");
}

#[test]
fn links_between_documents_work() {
    let metadata = metadata();
    let files = files_below(metadata.workspace_root.as_std_path());
    let mut broken = Vec::new();
    for path in files.iter().filter(|path| path.extension().is_some_and(|name| name == "md")) {
        let text = fs::read_to_string(path).expect("UTF-8 documents");
        // Links with a colon lead to other sites, or to Rust items.
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains(':')) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            if !target.exists() || !heading.is_empty() && !has_heading(&target, heading) {
                broken.push(format!("{}: {link}", path.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

/// Whether a Markdown file has a heading with this anchor.
fn has_heading(path: &Path, anchor: &str) -> bool {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().filter(|line| line.starts_with('#')).any(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).eq(anchor.chars())
    })
}

#[test]
fn documents_named_in_comments_exist() {
    let metadata = metadata();
    let root = metadata.workspace_root.as_std_path();
    let is_part_of_path = |c: char| c.is_alphanumeric() || "/._-".contains(c);
    let missing = |line: &Line| {
        let words = line.text.split(|c| !is_part_of_path(c)).map(|word| word.trim_matches('.'));
        let mut documents = words.filter(|word| word.starts_with("docs/"));
        documents.any(|document| !root.join(document).exists())
    };
    let lines: Vec<String> = prose().into_iter().filter(missing).map(|line| line.at).collect();
    assert!(lines.is_empty(), "{lines:#?}");
}
