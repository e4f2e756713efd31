//! The settings of `cjson` on a node with several interpreters.

use crate::common::{Client, Reply, Start};

const DEPTH: &str = "return cjson.encode_max_depth()";

/// Regression: a setting must apply to later scripts on all workers, until SCRIPT FLUSH.
#[test]
fn a_setting_outlasts_its_script() {
    const ROUND_TRIP: &str = "return cjson.encode(cjson.decode('[]'))";
    let node = Start::ringfort(4).option("--connection-balancing", "no").node();
    let mut clients: Vec<Client> = (0..8).map(|_| node.connect()).collect();
    clients[0].call(&["EVAL", "cjson.decode_array_with_array_mt(true)", "0"]);
    clients[1].call(&["EVAL", "cjson.encode_max_depth(5)", "0"]);
    clients[2].call(&["EVAL", "cjson.new().encode_max_depth(6)", "0"]);
    for client in &mut clients {
        assert_eq!(client.call(&["EVAL", ROUND_TRIP, "0"]).text(), "[]");
        assert_eq!(client.call(&["EVAL", DEPTH, "0"]), Reply::Integer(5));
    }
    assert_eq!(clients[0].run("SCRIPT FLUSH"), Reply::ok());
    for client in &mut clients {
        assert_eq!(client.call(&["EVAL", ROUND_TRIP, "0"]).text(), "{}");
    }
}

#[test]
fn functions_have_their_own_settings_until_function_flush() {
    const LIBRARY: &str = "#!lua name=library\n\
        redis.register_function('depth', function(_, args) return cjson.encode_max_depth(args[1]) end)";
    let node = Start::ringfort(2).node();
    let mut client = node.connect();
    client.call(&["FUNCTION", "LOAD", LIBRARY]);
    assert_eq!(client.run("FCALL depth 0 7"), Reply::Integer(7));
    assert_eq!(client.run("FCALL depth 0"), Reply::Integer(7));
    assert_eq!(client.call(&["EVAL", DEPTH, "0"]), Reply::Integer(1000));
    assert_eq!(client.run("FUNCTION FLUSH"), Reply::ok());
    client.call(&["FUNCTION", "LOAD", LIBRARY]);
    assert_eq!(client.run("FCALL depth 0"), Reply::Integer(1000));
}
