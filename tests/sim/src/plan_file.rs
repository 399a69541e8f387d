//! Plans as JSON files, so that a failure can be repeated and its plan edited.

use std::{
    env::temp_dir,
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    path::{Path, PathBuf},
};

use crate::plan::Plan;

/// Writes `plan` into the directory for temporary files. Different plans get different names.
///
/// # Errors
/// If the file cannot be written.
pub fn save(plan: &Plan) -> io::Result<PathBuf> {
    let json = serde_json::to_string_pretty(plan)?;
    let mut hasher = DefaultHasher::new();
    json.hash(&mut hasher);
    let name = format!("dynkv-sim-{}-{:08x}.json", plan.seed, hasher.finish() as u32);
    let path = temp_dir().join(name);
    fs::write(&path, json)?;
    Ok(path)
}

/// Reads a plan that [`save`] has written.
///
/// # Errors
/// If the file cannot be read, or does not contain a plan.
pub fn load(path: &Path) -> io::Result<Plan> {
    Ok(serde_json::from_str(&fs::read_to_string(path)?)?)
}

/// The command that runs the plan in `path` and prints what the nodes log.
pub fn command(path: &Path) -> String {
    let path = path.display();
    format!("cargo run --release -p dynkv-sim -- --plan {path} --log dynkv_node=debug")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plans;

    #[test]
    fn plan_survives_its_file() {
        // Together, these plans have most kinds of faults.
        let drawn = (1_000_000..1_000_030).map(Plan::draw);
        let written =
            [plans::fallback_writes_twice(1), plans::moving::new_node_reaches_one_replica(1)];
        for plan in drawn.chain(written) {
            let path = save(&plan).expect("the directory for temporary files is writable");
            assert_eq!(load(&path).expect("a plan"), plan);
            fs::remove_file(path).expect("just written");
        }
    }
}
