//! Tests that run scripts against a mock host with a few commands.

use ringfort_resp::Protocol;
use ringfort_resp::args::{Args, OwnedArgs};

use crate::LibraryState;
use crate::{
    Host, HostCallStatus, Interpreter, LogLevel, Reference, ScriptInvocation, ScriptName,
    TickAction,
};

/// A mock of the server that test scripts call into. Its commands are ECHO, LATER (like ECHO, but
/// the script must yield), FAIL, and CUT (returns a truncated reply).
#[derive(Default)]
struct Echo {
    later: Vec<u8>,
    left: usize,
    /// The number of periodic checks at which the mock host makes the script yield before it aborts
    /// it. With `None`, the script is never interrupted.
    ticks_left: Option<usize>,
    log: Vec<String>,
}

impl Host for Echo {
    fn call(&mut self, args: &Args, _: Protocol, reply: &mut Vec<u8>) -> HostCallStatus {
        let mut bulk = Vec::new();
        match args.get(1) {
            Some(text) => {
                bulk.extend_from_slice(format!("${}\r\n", text.len()).as_bytes());
                bulk.extend_from_slice(text);
                bulk.extend_from_slice(b"\r\n");
            }
            None if args.is(0, "cut") => bulk.extend_from_slice(b"*2\r\n:1\r\n"),
            None => bulk.extend_from_slice(b"-ERR it failed\r\n"),
        }
        if args.is(0, "later") {
            self.later = bulk;
            return HostCallStatus::Later;
        }
        reply.append(&mut bulk);
        HostCallStatus::Done
    }

    fn take_reply(&mut self, reply: &mut Vec<u8>) {
        reply.append(&mut self.later);
    }

    fn tick(&mut self) -> TickAction {
        match &mut self.ticks_left {
            None => TickAction::Continue,
            Some(0) => TickAction::End("enough".to_owned()),
            Some(left) => {
                *left -= 1;
                TickAction::Leave
            }
        }
    }

    fn set_targets(&mut self, _: u8) {}

    fn allows(&self, _: &Args) -> Option<bool> {
        Some(true)
    }

    fn log(&mut self, level: LogLevel, text: &str) {
        self.log.push(format!("{level:?} {text}"));
    }
}

struct Runner {
    machine: Interpreter,
    host: Echo,
}

impl Runner {
    fn new() -> Runner {
        Runner { machine: Interpreter::new("7.2.4"), host: Echo::default() }
    }

    fn run(&mut self, source: &str) -> String {
        self.run_with(source, Protocol::Resp2, &["k1", "k2"], &["a1"])
    }

    fn run_with(
        &mut self,
        source: &str,
        protocol: Protocol,
        keys: &[&str],
        args: &[&str],
    ) -> String {
        match self.machine.compile(source.as_bytes()) {
            Ok(function) => self.call(function, protocol, keys, args),
            Err(text) => text,
        }
    }

    fn call(
        &mut self,
        function: Reference,
        protocol: Protocol,
        keys: &[&str],
        args: &[&str],
    ) -> String {
        let own = |words: &[&str]| OwnedArgs::new(words.iter().map(|word| word.as_bytes()));
        let (keys, args) = (own(keys), own(args));
        let call = ScriptInvocation {
            name: ScriptName::Script([0xab; 20]),
            keys: keys.args(),
            args: args.args(),
            protocol,
            reply_bytes_max: 1 << 20,
            random_seed: 0,
            cjson_settings: Default::default(),
        };
        self.machine.begin(&function, call);
        let outcome = loop {
            match self.machine.resume(&mut self.host) {
                Some(outcome) => break outcome,
                None => self.host.left += 1,
            }
        };
        self.machine.forget(function);
        let reply = String::from_utf8_lossy(&outcome.reply).replace(&"ab".repeat(20), "sha");
        reply.replace("\r\n", " ").trim_end().to_owned()
    }
}

#[track_caller]
fn check(cases: &[(&str, &str)]) {
    let mut runner = Runner::new();
    for (source, expected) in cases {
        assert_eq!(runner.run(source), *expected, "{source}");
    }
}

#[test]
fn return_values_are_converted_to_replies() {
    check(&[
        ("return 3.99", ":3"),
        ("return {1,2,ok='named'}", "+named"),
        ("return {1,2,3,4,5,6,7,8,[20]=0,[30]=0,ok='named'}", "+named"),
        ("return {1,2,3,4,5,6,7,8,9,ok='named'}", "+named"),
        ("return {1,[3]=3,other=0}", "*1 :1"),
        ("return {1,'two',true,false,{ok='fine'},nil,7}", "*5 :1 $3 two :1 $-1 +fine"),
        ("return {err='My Err'}", "-My Err"),
        ("return redis.error_reply('word')", "-ERR word"),
        ("return {KEYS[2],ARGV[1],#KEYS}", "*3 $2 k2 $2 a1 :2"),
        ("return 10/2 .. ''", "$1 5"),
        ("return {double=3.5}", "$3 3.5"),
        ("return", "$-1"),
        ("return function() end", "$-1"),
    ]);
    let mut runner = Runner::new();
    let mut run = |source| runner.run_with(source, Protocol::Resp3, &[], &[]);
    assert_eq!(run("return {true, nil}"), "*1 :1");
    assert_eq!(run("redis.setresp(3) return {map={a=true}}"), "%1 $1 a #t");
    assert_eq!(run("return {verbatim_string={format='txt',string='x'}}"), "=5 txt:x");
    assert_eq!(run("return {set={x=1}}"), "~1 $1 x");
}

#[test]
fn commands_are_called_and_fail_as_in_redis() {
    check(&[
        ("return redis.call('echo', 12)", "$2 12"),
        ("return redis.call('echo', 0.5)", "$3 0.5"),
        ("return redis.call('later', 'x') .. redis.call('echo', 'y')", "$2 xy"),
        ("return redis.call('fail')", "-ERR it failed script: sha, on @user_script:1."),
        ("return redis.pcall('fail')", "-ERR it failed"),
        ("return {pcall(redis.call, 'fail')}", "*2 $-1 $13 ERR it failed"),
        ("local ok, text = pcall(redis.call, 'later') return text", "$13 ERR it failed"),
        (
            "return redis.call()",
            "-ERR Please specify at least one argument for this redis lib call script: sha, on @user_script:1.",
        ),
        (
            "\nreturn redis.call({})",
            "-ERR Lua redis lib command arguments must be strings or integers script: sha, on @user_script:2.",
        ),
        (
            "return redis.call('cut')",
            "-ERR user_script:1: not enough memory script: sha, on @user_script:1.",
        ),
        ("error('x')", "-ERR user_script:1: x script: sha, on @user_script:1."),
        ("error({err='OWN x'})", "-OWN x script: sha, on @user_script:1."),
        ("error({})", "-ERR unknown error script: sha, on @user_script:1."),
        ("retur x", "user_script:1: '=' expected near 'x'"),
    ]);
}

#[test]
fn scripts_cannot_modify_shared_state() {
    const LOCKED: &str = "Attempt to modify a readonly table script: sha, on @user_script:1.";
    let mut runner = Runner::new();
    for source in [
        "x = 1",
        "KEYS = 1",
        "redis.call = 1",
        "string.format = 1",
        "_G.x = 1",
        "rawset(_G, 'x', 1)",
        "rawset(redis, 'call', 1)",
        "table.insert(redis, 1)",
        "setmetatable(_G, {})",
        "setmetatable(redis, {__index = {}})",
        "coroutine.wrap = 1",
        "table.insert(math, 1, 2)",
    ] {
        let reply = runner.run(source);
        assert!(reply.ends_with(LOCKED), "{source}: {reply}");
    }
    let unknown = "-ERR user_script:1: Script attempted to access nonexistent global variable 'x' \
                   script: sha, on @user_script:1.";
    assert_eq!(runner.run("return x"), unknown);
    for source in [
        "return getmetatable(redis)",
        "return getmetatable('')",
        "for name, value in pairs(redis) do local t = value if type(t) == 'table' then t.x = 1 end end",
        "local f, t = pairs(redis) t.x = 1",
        "KEYS[1] = 'x'",
        "error(_G)",
        "error(redis)",
    ] {
        runner.run(source);
    }
    assert!(runner.run("return line").contains("nonexistent global variable"));
    assert_eq!(runner.run("return {redis.x or redis.line or 'none', KEYS[1]}"), "*2 $4 none $2 k1");
    for name in ["print", "dofile", "loadfile", "require", "io", "debug", "newproxy", "setfenv"] {
        let reply = runner.run(&format!("return {name}"));
        assert!(reply.contains("nonexistent global variable"), "{name}: {reply}");
    }
}

#[test]
fn read_only_tables_can_be_read_normally() {
    check(&[
        ("local n = 0 for _ in pairs(redis) do n = n + 1 end return n > 15", ":1"),
        ("return rawget(redis, 'LOG_NOTICE')", ":2"),
        ("return next(redis) ~= nil", ":1"),
        ("return _G.redis == redis", ":1"),
        ("local t = {a=1} local k, v = next(t) t[k] = nil return next(t, k) == nil", ":1"),
        ("return type(os.clock()) .. type(rawget(os, 'exit'))", "$9 numbernil"),
        ("local t = {1, 2} table.insert(t, 1, 0) table.insert(t, 3) return t", "*4 :0 :1 :2 :3"),
        ("local t = {1} table.insert(t, 2 ^ 31 - 1, 2) return t[2 ^ 31 - 1]", ":2"),
    ]);
}

#[test]
fn a_hostile_script_ends_in_an_error() {
    let mut runner = Runner::new();
    for (source, reason) in [
        ("local function f() return 1 + f() end return f()", "stack overflow"),
        ("local t = {} t[1] = t return t", "reached lua stack limit"),
        ("local function f() coroutine.wrap(f)() end f()", "C stack overflow"),
        ("local function f() return pcall(f) end f() error('end')", "end"),
        ("local s = 'x' while true do s = s .. s end", "not enough memory"),
        ("return loadstring('\\27Lua')()", "attempt to call a nil value"),
        (
            "return string.rep('(', 300):gsub('.', '%0') and loadstring('return ' .. string.rep('(', 300))()",
            "attempt to call a nil value",
        ),
        ("error(setmetatable({}, {__index = function() error('x') end}))", "unknown error"),
        ("error(setmetatable({}, {__newindex = function() error('x') end}))", "unknown error"),
        ("return next({}, 'x')", "invalid key to 'next'"),
        ("return {unpack({1,2,3}, -2147483647, 0)}", "too many results to unpack"),
        ("return {unpack({}, 1, 1e8)}", "too many results to unpack"),
        (
            "local s = string.rep('x', 2 ^ 28) return redis.call('echo', s, s, s, s, s)",
            "arguments are too long",
        ),
        ("local s = string.rep('x', 2 ^ 28) load(function() return s end)", "not enough memory"),
    ] {
        let reply = runner.run(source);
        assert!(reply.contains(reason), "{source}: {}", &reply[..reply.len().min(200)]);
        assert_eq!(runner.run("return 1"), ":1", "after {source}");
    }
}

/// Regression: a script's garbage must be freed when it finishes, not count against the next
/// script's memory limit.
#[test]
fn garbage_is_collected_after_a_script() {
    let mut runner = Runner::new();
    let before = runner.machine.used_bytes();
    let script = "local s = string.rep('x', 2 ^ 28) ARGV[1] = s return #s";
    assert_eq!(runner.run(script), ":268435456");
    assert!(runner.machine.used_bytes() < before + (1 << 20));
}

#[test]
fn infinite_loop_yields_periodically_and_can_be_aborted() {
    let mut runner = Runner::new();
    for source in [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local f = coroutine.wrap(function() while true do end end) while true do pcall(f) end",
        "local function f(d) if d > 0 then for i = 1, 1000 do coroutine.wrap(f)(d - 1) end end end f(9)",
        "xpcall(function() while true do end end, function() while true do end end)",
        "table.insert({}, -2 ^ 31, 1)",
    ] {
        (runner.host.left, runner.host.ticks_left) = (0, Some(3));
        let reply = runner.run(source);
        assert!(reply.starts_with("-ERR enough script: sha"), "{source}: {reply}");
        assert_eq!(runner.host.left, 3, "{source}");
        runner.host.ticks_left = None;
        assert_eq!(runner.run("return 1"), ":1");
    }
}

#[test]
fn writing_a_long_result_yields_and_can_be_aborted() {
    let mut runner = Runner::new();
    runner.host.ticks_left = Some(3);
    let script = "local row, all = {}, {} for i = 1, 300 do row[i], all[i] = 1, row end return all";
    assert_eq!(runner.run(script), "-ERR enough");
    assert_eq!(runner.host.left, 3);
    assert_eq!(runner.run("return 1"), ":1");
}

/// Regression: calling a saved reference to `redis.register_function` after loading must return an
/// error, not crash the process.
#[test]
fn register_function_fails_after_loading() {
    let mut runner = Runner::new();
    let code = "local register = redis.register_function
                register('f', function() register('g', function() end) end)";
    let loaded = runner.machine.load_library(code.as_bytes(), &mut runner.host);
    let function = loaded.expect("it loads").remove(0).function;
    let error = runner.call(function, Protocol::Resp2, &[], &[]);
    assert!(error.contains("can only be called on FUNCTION LOAD command"), "{error}");
}

#[test]
fn libraries_register_functions() {
    let mut runner = Runner::new();
    let mut load = |code: &str| {
        let result = runner.machine.load_library(code.as_bytes(), &mut runner.host);
        result.map(|all| {
            let name = |one: &crate::RegisteredFunction| {
                format!(
                    "{} {:?} {:?}",
                    one.name,
                    one.description,
                    one.flags.words().collect::<Vec<_>>()
                )
            };
            all.iter().map(name).collect::<Vec<_>>().join(", ")
        })
    };
    assert_eq!(
        load(
            "redis.register_function('f', function() end)
             redis.register_function{function_name='g', description='d', flags={'no-writes'}, callback=print_it}"
        ),
        Err("Error registering functions: ERR user_function:2: Script attempted to access nonexistent global \
             variable 'print_it'"
            .to_owned())
    );
    assert_eq!(
        load(
            "redis.register_function('f', function() end) redis.log(redis.LOG_NOTICE, 'hello', 1)
             redis.register_function{function_name='g', description='d', flags={'no-writes'}, callback=function() end}"
        ),
        Ok("f None [], g Some(\"d\") [\"no-writes\"]".to_owned())
    );
    let error = |text: &str| Err(format!("Error registering functions: {text}"));
    assert_eq!(
        load("redis.register_function('f')"),
        error(
            "ERR calling redis.register_function with a single argument is only applicable to Lua table (representing named arguments)."
        )
    );
    assert_eq!(
        load("local x = string.format"),
        error(
            "ERR user_function:1: Script attempted to access nonexistent global variable 'string'"
        )
    );
    assert_eq!(runner.host.log, ["Notice hello 1"]);
}

#[test]
fn functions_that_can_assign_to_locals_are_stateful() {
    let mut runner = Runner::new();
    let mut keeps_state = |locals: &str, body: &str| {
        let code = format!("{locals} redis.register_function('f', function() {body} end)");
        let registered = runner.machine.load_library(code.as_bytes(), &mut runner.host).unwrap();
        runner.machine.analyse_state(registered.iter().map(|it| &it.function))
            == LibraryState::Variables
    };
    let stateless = [
        ("", "local n = 0 local function add() n = n + 1 end add() return n"),
        (
            "local limit, name, on, none = 1.5, 'x', true",
            "return {limit, name, on, none, 2.5, 'y'}",
        ),
        ("local log, api = redis.log, redis", "log(api.LOG_DEBUG, 'x')"),
        ("local function down(n) return n > 0 and down(n - 1) end", "return down(3)"),
        ("local sum = 0 for n = 1, 3 do sum = sum + n end", "return function() return sum end"),
        ("local unused = {}", "return 1"),
    ];
    for (locals, body) in stateless {
        assert!(!keeps_state(locals, body), "{locals} … {body}");
    }
    let stateful = [
        ("local n = 0", "n = n + 1"),
        ("local n = 0", "pcall(function() return function() n = 1 end end)"),
        ("local n = 0 local function add() n = n + 1 end", "add()"),
        ("local n, t = 0, {} function t.add() n = n + 1 end", "t.add()"),
        ("local t = {} for n = 1, 20000 do t[n] = n end", "return t[1]"),
        ("local f for _ = 1, 2e5 do local before = f f = function() return before end end", "f()"),
        ("local word = ('a b'):gmatch('%a')", "return word()"),
    ];
    for (locals, body) in stateful {
        assert!(keeps_state(locals, body), "{locals} … {body}");
    }
}

#[test]
fn a_write_to_a_local_table_is_noticed_after_the_call() {
    const LOCALS: &str = "local t = {1, 2, 3, name = 'x', nested = {{n = 1}}, [{}] = true}
        function t:get(key) return self[key] end";
    let mut runner = Runner::new();
    let mut changes_tables = |body: &str| {
        let code = format!("{LOCALS} redis.register_function('f', function() {body} end)");
        let mut registered =
            runner.machine.load_library(code.as_bytes(), &mut runner.host).unwrap();
        let function = registered.remove(0).function;
        let LibraryState::Tables(tables) = runner.machine.analyse_state([&function]) else {
            panic!("{body} uses the tables");
        };
        let reply = runner.call(function, Protocol::Resp2, &[], &[]);
        assert!(!reply.contains("ERR"), "{body}: {reply}");
        let has_changed = runner.machine.have_tables_changed(&tables);
        runner.machine.forget(tables);
        has_changed
    };
    let reads = [
        "return t:get('name')",
        "for key, value in pairs(t) do end collectgarbage()",
        "return {#t, unpack(t), table.concat(t), cjson.encode(t.nested)}",
        "local own = {t} own[2] = t.nested table.insert(own, t.missing)",
        "t[1] = t[1]",
    ];
    for body in reads {
        assert!(!changes_tables(body), "{body}");
    }
    let writes = [
        "t[3] = 4",
        "t[4] = 4",
        "t.name = nil",
        "t.other = false",
        "t.nested[1].n = 1.5",
        "t.name = nil collectgarbage() t.name = string.rep('y', 1)",
        "t.nested = nil collectgarbage()",
        "for key in pairs(t) do if type(key) == 'table' then key.n = 1 end end",
        "table.remove(t)",
        "table.sort(t, function(a, b) return a > b end)",
        "rawset(t, 'name', 'y')",
        "setmetatable(t.nested, {})",
    ];
    for body in writes {
        assert!(changes_tables(body), "{body}");
    }
}

#[test]
fn scripts_see_the_names_and_versions_of_redis_and_valkey() {
    let source = "return table.concat({redis.REDIS_VERSION, redis.REDIS_VERSION_NUM, \
                  server.SERVER_NAME, server.VALKEY_VERSION, server.VALKEY_VERSION_NUM}, ',')";
    assert_eq!(Runner::new().run(source), "$32 7.2.4,459268,valkey,9.1.0,590080");
}
