//! Runs a Lua script on the draft of one key. No I/O.
//!
//! Invariant: a script has no effect but on its draft, so it may run again in a later turn.

mod budget;
pub(crate) mod cache;
mod checks;
mod json;
mod thread;
mod values;

use std::time::Duration;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{BString, Function, Lua, LuaOptions, MultiValue, StdLib, Value, VmState};

use crate::command::{Command, parse};
use crate::operation::{Operation, Script};
use crate::reply::{LIMIT, Reply, UNSUPPORTED, beyond_limit, error, quoted, time, unsupported};
use budget::{Budget, Clock, Refusal, TIME_MAX};
pub(crate) use thread::on_thread;

/// No further job joins a draft whose scripts have taken so long.
pub(crate) const SHARED_TIME_MAX: Duration = Duration::from_millis(5);

/// The memory of the interpreter. It also bounds the time of a call that cannot be interrupted.
const MEMORY_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Beyond this memory, the garbage of a script is collected before the next one runs.
const IDLE_BYTES_MAX: usize = 1024 * 1024;

/// An interpreter, and the function that `prelude.lua` returns.
struct Interpreter {
    lua: Lua,
    start: Function,
}

thread_local! {
    static INTERPRETER: Interpreter = Interpreter::new().expect("the prelude is valid");
}

/// What a script may reach.
pub(crate) struct Host<'a> {
    /// Runs an operation on the first key of the script.
    pub(crate) run: &'a mut dyn FnMut(Operation) -> Reply,
    pub(crate) now_ms: u64,
}

/// Returns the reply of a script, and adds its time to `took`. After an error, the caller must
/// discard what the script has changed.
pub(crate) fn run(script: &Script, host: Host<'_>, took: &mut Duration) -> Result<Reply, Reply> {
    INTERPRETER.with(|interpreter| {
        let clock = Clock::start((SHARED_TIME_MAX + TIME_MAX).saturating_sub(*took));
        let outcome = interpreter.run(script, host, clock);
        interpreter.tidy();
        *took += clock.elapsed();
        outcome.unwrap_or_else(|failure| Err(refusal(&failure)))
    })
}

impl Interpreter {
    fn new() -> mlua::Result<Interpreter> {
        let libraries = StdLib::MATH | StdLib::STRING | StdLib::TABLE;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let prelude = lua.load(include_str!("prelude.lua")).set_name("=prelude");
        let encode = lua.create_function(json::encode)?;
        let decode = lua.create_function(json::decode)?;
        let refuser = |code| {
            lua.create_function(move |_, why: BString| -> mlua::Result<()> {
                Err(Refusal(Reply::Error(code, why.to_string())).into())
            })
        };
        let start =
            prelude.call((encode, decode, Value::NULL, refuser(LIMIT)?, refuser(UNSUPPORTED)?))?;
        lua.set_interrupt(|lua| {
            let clock = lua.app_data_ref::<Clock>();
            clock.map_or(Ok(()), |clock| clock.check()).map(|()| VmState::Continue)
        });
        lua.set_memory_limit(MEMORY_BYTES_MAX)?;
        Ok(Interpreter { lua, start })
    }

    /// The inner error is one that the script has raised.
    fn run(
        &self,
        script: &Script,
        mut host: Host<'_>,
        clock: Clock,
    ) -> mlua::Result<Result<Reply, Reply>> {
        let Interpreter { lua, start } = self;
        clock.check()?;
        lua.set_app_data(clock);
        let code = lua.load(&script.bytecode[..]).set_mode(ChunkMode::Binary);
        let code = code.set_name("@user_script").into_function()?;
        let keys = values::strings(lua, &script.keys)?;
        let arguments = values::strings(lua, &script.arguments)?;
        let (is_done, value): (bool, Value) = lua.scope(|scope| {
            let command = scope.create_function_mut(|lua, arguments: MultiValue| {
                let reply = match values::words(arguments, &mut Budget::of(lua))? {
                    Some(words) if !words.is_empty() => host.command(script, &words),
                    _ => error("Lua redis() command arguments must be strings or integers"),
                };
                // A script that went on would hide that it does not work here.
                if matches!(reply.code(), Some(LIMIT | UNSUPPORTED)) {
                    return Err(Refusal(reply).into());
                }
                values::from_reply(lua, reply)
            })?;
            start.call((code, command, keys, arguments, rand::random::<i32>()))
        })?;
        let reply = values::to_reply(value, &mut Budget::of(lua), 0)?;
        Ok(if is_done { Ok(reply) } else { Err(reply) })
    }

    fn tidy(&self) {
        self.lua.remove_app_data::<Clock>();
        if self.lua.used_memory() > IDLE_BYTES_MAX {
            // It cannot fail, because Luau has no finalizers.
            drop(self.lua.gc_collect());
        }
    }
}

impl Host<'_> {
    fn command(&mut self, script: &Script, words: &[Bytes]) -> Reply {
        let keyed = match parse(words) {
            Ok(Command::Keyed(keyed)) => keyed,
            Ok(Command::Answer(reply) | Command::Ping(reply)) | Err(reply) => return reply,
            Ok(Command::Time) => return time(self.now_ms),
            Ok(_) => return unsupported(format!("a script cannot call {}", quoted(&words[0]))),
        };
        let mut replies = Vec::new();
        for (key, operation) in keyed.operations {
            if script.keys.first() != Some(&key) {
                let why = "a script can use only the key in KEYS[1]";
                return unsupported(format!("{why}, and this one names {}", quoted(&key)));
            }
            let reply = (self.run)(operation);
            if reply.code().is_some() {
                return reply;
            }
            replies.push(reply);
        }
        (keyed.join)(replies)
    }
}

/// The prelude catches the errors of a script, except for refusals and for a lack of memory.
fn refusal(failure: &mlua::Error) -> Reply {
    match failure.downcast_ref() {
        Some(Refusal(reply)) => reply.clone(),
        None => beyond_limit(format!(
            "the script needs more than {} MiB of memory, so it has changed nothing",
            MEMORY_BYTES_MAX >> 20
        )),
    }
}
