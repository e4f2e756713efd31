//! A minimal Lua state for testing individual libraries.

use crate::lua::{Library, LuaState, LuaType, Stack};

/// Runs `source` with Lua's standard libraries, and with the global `name` set to the value that
/// `push` pushes. Returns the result or the error as text.
pub fn run(name: &str, push: fn(&mut Stack), source: &str) -> Result<Vec<u8>, String> {
    let mut state = LuaState::new(256 << 20, |_| Ok(()), std::rc::Rc::new(()));
    let mut stack = state.stack();
    for library in [Library::Base, Library::Table, Library::String, Library::Math] {
        stack.open(library);
    }
    stack.push_globals();
    push(&mut stack);
    stack.set_field(1, name);
    let loaded = stack.load(source.as_bytes(), c"@user_script");
    let result = loaded.and_then(|()| stack.call(0, 1));
    let text = match stack.kind(-1) {
        LuaType::Boolean => stack.truth(-1).to_string().into_bytes(),
        _ => stack.text(-1).unwrap_or_else(|| stack.kind_name(-1).into()),
    };
    match result {
        Ok(()) => Ok(text),
        Err(_) => Err(String::from_utf8_lossy(&text).into_owned()),
    }
}
