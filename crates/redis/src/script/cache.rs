//! The scripts that a gateway knows by their SHA-1.

use bytes::Bytes;
use data_encoding::HEXLOWER;
use mlua::chunk::Compiler;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use tokio::time::Instant;

use super::checks::with_checks;
use super::{Host, on_thread};
use crate::command::{Command, Keyed, Scripting, Source};
use crate::operation::{Operation, Script};
use crate::reply::{Reply, WORD_BYTES, beyond_limit, bulk, error, unsupported};

/// Compiling cannot be interrupted.
pub(super) const SOURCE_BYTES_MAX: usize = 64 * 1024;

/// Beyond this memory, rarely used scripts are forgotten.
const CACHE_BYTES_MAX: u64 = 8 * 1024 * 1024;
const USUAL_SCRIPTS: usize = 64;

/// The bytecode of each script.
#[derive(Debug)]
pub(crate) struct Scripts(Cache<String, Bytes, ByMemory>);

#[derive(Clone)]
struct ByMemory;

impl Weighter<String, Bytes> for ByMemory {
    fn weight(&self, _: &String, bytecode: &Bytes) -> u64 {
        (WORD_BYTES + bytecode.len()) as u64
    }
}

impl Default for Scripts {
    fn default() -> Scripts {
        Scripts(Cache::with_weighter(USUAL_SCRIPTS, CACHE_BYTES_MAX, ByMemory))
    }
}

impl Scripts {
    /// Answers a command that needs no key. A script with a key becomes an operation on that key.
    pub(crate) async fn prepare(
        &self,
        command: Scripting,
        now_ms: u64,
        deadline: Instant,
    ) -> Result<Command, Reply> {
        let (source, keys, arguments) = match command {
            Scripting::Load(text) => {
                return Ok(Command::Answer(bulk(self.load(text, deadline).await?.0)));
            }
            Scripting::Exists(hashes) => {
                let known = hashes.iter().map(|hash| self.find(hash).is_ok().into());
                return Ok(Command::Answer(Reply::Array(known.collect())));
            }
            Scripting::Run { source, keys, arguments } => (source, keys, arguments),
        };
        let bytecode = match source {
            Source::Text(text) => self.load(text, deadline).await?.1,
            Source::Hash(hash) => self.find(&hash)?,
        };
        let script = Script { bytecode, keys, arguments };
        if let Some(key) = script.keys.first().cloned() {
            return Ok(Command::Keyed(Keyed::one(&key, Operation::Script(Box::new(script)))));
        }
        let run = move || {
            let host = Host { run: &mut |_| unreachable!("the script has no key"), now_ms };
            super::run(&script, host, &mut Default::default())
        };
        on_thread(deadline, run).await?.map(Command::Answer)
    }

    /// Returns the hash and the bytecode of a script.
    async fn load(&self, text: Bytes, deadline: Instant) -> Result<(String, Bytes), Reply> {
        if text.len() > SOURCE_BYTES_MAX {
            let kib = SOURCE_BYTES_MAX >> 10;
            return Err(beyond_limit(format!("a script can have {kib} KiB: shorten it")));
        }
        let hash = HEXLOWER.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &text).as_ref());
        if let Some(bytecode) = self.0.get(&hash) {
            return Ok((hash, bytecode));
        }
        let bytecode = on_thread(deadline, move || compile(&text)).await??;
        self.0.insert(hash.clone(), bytecode.clone());
        Ok((hash, bytecode))
    }

    fn find(&self, hash: &[u8]) -> Result<Bytes, Reply> {
        let found = self.0.get(&String::from_utf8_lossy(hash).to_ascii_lowercase());
        // Libraries recognise these very words.
        found.ok_or_else(|| Reply::Error("NOSCRIPT", "No matching script. Please use EVAL.".into()))
    }
}

/// The only source of bytecode. The interpreter trusts it, so no client may send any.
fn compile(text: &[u8]) -> Result<Bytes, Reply> {
    // The compiler would take a zero byte for the end.
    if text.starts_with(b"#!") || text.contains(&0) {
        return Err(unsupported("a script can have no first line with '#!', and no zero byte"));
    }
    let compiled = Compiler::new().compile(with_checks(text)?);
    compiled.map(Bytes::from).map_err(|why| error(format!("Error compiling script: {why}")))
}
