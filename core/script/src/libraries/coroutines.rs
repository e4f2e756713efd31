//! The `coroutine` library: replaces the built-in functions that would let a script escape its
//! limits.
//!
//! - Lua restarts the instruction count for each coroutine, so a script made of many short
//!   coroutines would never trigger the [periodic hook](crate::lua::PeriodicHook). Here, every
//!   resume calls the hook.
//! - Lua exits the process if memory runs out while arguments are passed to a coroutine. Here, the
//!   memory limit does not apply to that allocation.

use super::arguments::refused;
use crate::lua::{LuaError, Results, Stack, captured};

/// Replaces the functions of Lua's `coroutine` table, which is on top of the stack, with versions
/// that respect the script's limits.
pub fn set(stack: &mut Stack) {
    stack.set_function(-1, "create", create);
    stack.set_function(-1, "resume", resume);
    stack.set_function(-1, "status", status);
    stack.set_function(-1, "wrap", wrap);
}

fn create(stack: &mut Stack) -> Results {
    if !stack.is_lua_function(1) {
        return Err(refused(stack, 1, "Lua function expected"));
    }
    stack.set_top(1);
    stack.make_coroutine();
    Ok(1)
}

fn wrap(stack: &mut Stack) -> Results {
    create(stack)?;
    stack.push_closure(resume_wrapped, 1);
    Ok(1)
}

fn status_of(stack: &Stack, at: i32) -> Result<&'static str, LuaError> {
    stack.coroutine_status(at).ok_or_else(|| refused(stack, at, "coroutine expected"))
}

fn status(stack: &mut Stack) -> Results {
    let status = status_of(stack, 1)?;
    stack.push_bytes(status.as_bytes());
    Ok(1)
}

/// Resumes the Lua coroutine at stack index `at` with the top `arguments` values. Fails unless
/// `status`, its current status, is "suspended". On [`LuaError::Value`], the error is on top of the
/// stack.
fn resume_at(stack: &mut Stack, at: i32, status: &str, arguments: i32) -> Results {
    stack.pulse()?;
    if status != "suspended" {
        stack.push_bytes(format!("cannot resume {status} coroutine").as_bytes());
        return Err(LuaError::Value);
    }
    stack.resume(at, arguments)
}

fn resume(stack: &mut Stack) -> Results {
    let status = status_of(stack, 1)?;
    let arguments = stack.top() - 1;
    let (is_well, results) = match resume_at(stack, 1, status, arguments) {
        Ok(results) => (true, results),
        Err(LuaError::Value) => (false, 1),
        Err(message) => return Err(message),
    };
    stack.reserve(1)?;
    stack.push_boolean(is_well);
    stack.insert(-results - 1);
    Ok(results + 1)
}

/// The closure returned by `coroutine.wrap`. Its upvalue is the coroutine to resume.
fn resume_wrapped(stack: &mut Stack) -> Results {
    const COROUTINE: i32 = captured(1);
    let status = status_of(stack, COROUTINE)?;
    let arguments = stack.top();
    resume_at(stack, COROUTINE, status, arguments).map_err(|raise| match raise {
        // As in Lua, a string error is prefixed with the source location a second time.
        LuaError::Value => stack.text(-1).map_or(LuaError::Value, LuaError::Message),
        message => message,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(source: &str, result: &str) {
        let push = |stack: &mut Stack| {
            stack.push_globals();
            stack.get_field(-1, "coroutine");
            stack.replace(-2);
            set(stack);
        };
        let ours = crate::testing::run("ours", push, source);
        assert_eq!(ours.map(|text| String::from_utf8_lossy(&text).into_owned()), Ok(result.into()));
    }

    #[test]
    fn coroutines_resume_where_they_yielded() {
        check(
            "local c = coroutine.create(function(a, b)
                 local c, d = coroutine.yield(a + b)
                 return c * d, coroutine.status(coroutine.running())
             end)
             local told = {coroutine.status(c)}
             for _, pair in ipairs({{1, 2}, {3, 4}, {5, 6}}) do
                 for _, value in ipairs({coroutine.resume(c, unpack(pair))}) do told[#told + 1] = tostring(value) end
                 told[#told + 1] = coroutine.status(c)
             end
             return table.concat(told, ' ')",
            "suspended true 3 suspended true 12 running dead false cannot resume dead coroutine dead",
        );
        check(
            "local sum = 0
             for n in coroutine.wrap(function() for n = 1, 9 do coroutine.yield(n) end end) do sum = sum + n end
             return sum",
            "45",
        );
    }

    #[test]
    fn coroutine_errors_propagate_to_the_resumer() {
        check(
            "local c = coroutine.create(function() error('x') end)
             return tostring(coroutine.resume(c)) .. select(2, coroutine.resume(c))",
            "falsecannot resume dead coroutine",
        );
        check("return select(2, pcall(coroutine.wrap(function() error({'own'}) end)))[1]", "own");
        check(
            "return select(2, pcall(function() coroutine.wrap(function() error('x') end)() end))",
            "user_script:1: user_script:1: x",
        );
        check(
            "return select(2, pcall(function() coroutine.create(print) end))",
            "user_script:1: bad argument #1 to 'create' (Lua function expected)",
        );
        check(
            "return select(2, pcall(function() coroutine.resume(1) end))",
            "user_script:1: bad argument #1 to 'resume' (coroutine expected)",
        );
    }

    /// Regression: running out of memory while passing arguments to a coroutine must raise an
    /// error. Lua's built-in `resume` exits the process.
    #[test]
    fn out_of_memory_while_passing_arguments_is_an_error() {
        check(
            "local threads, arguments = {}, {}
             for n = 1, 7000 do arguments[n] = n end
             for n = 1, 100 do threads[n] = coroutine.create(function() return true end) end
             local function exhaust(...)
                 coroutine.resume(threads[100], ...)
                 local kept = {}
                 local function fill(size) while true do kept[#kept + 1] = ('x'):rep(size) .. #kept end end
                 for power = 20, 5, -1 do pcall(fill, 2 ^ power) end
                 for n = 1, 99 do coroutine.resume(threads[n], ...) end
             end
             pcall(exhaust, unpack(arguments))
             return 'alive'",
            "alive",
        );
    }
}
