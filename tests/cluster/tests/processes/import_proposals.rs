//! Without options, an import proposes each reading of a file.

use std::fs;

use dynkv_tests::process::{self, command};
use serde_json::{Value, json};

use crate::DYN;
use crate::import_rows::{first, import};

/// The options of each reading that is proposed and does not fail, with the lines below it.
fn readings(file: &str) -> Vec<(String, String)> {
    let ran = import(file, "");
    assert!(ran.code == Some(2) && ran.stdout.is_empty(), "{ran:?}");
    let commands = ran.stderr.split("`dyn import in --bucket BUCKET ").skip(1);
    let parts = commands.map(|text| text.split_once(" --dry-run`").unwrap());
    let working = parts.filter(|(_, below)| !below.contains("fails: "));
    working.map(|(options, below)| (options.into(), below.into())).collect()
}

/// Checks that exactly these options are proposed, and that each shows the row beside it.
#[track_caller]
fn check_readings(file: &str, expected: &[(&str, &str)]) {
    let found = readings(file);
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for ((options, below), (expected_options, row)) in found.iter().zip(expected) {
        assert!(options == expected_options && below.contains(row), "{row} in {found:#?}");
    }
}

/// As univocity-parsers 2.9.1 writes it with the settings of DSBulk.
const DSBULK: &str = r#"key,value
0,C:\temp\new
1,"C:\\a,b\\new"
2,"{\"a\":\"x\"}"
3,end\
4,"a,end\\"
5,\\host\s
"#;

#[test]
fn dsbulk_escapes_only_inside_quotes() {
    let values = |file: &str, dialect: &str| {
        let entries = first(file, &format!("--key key --value value {dialect}"));
        Value::from_iter(entries.as_array().unwrap().iter().map(|entry| entry["value"].clone()))
    };
    let written = [r"C:\temp\new", r"C:\a,b\new", r#"{"a":"x"}"#, r"end\", r"a,end\", r"\\host\s"];
    assert_eq!(values(DSBULK, "--dsbulk"), json!(written));
    assert_eq!(values("key,value\n1,\"C:\\a,b\"", "--dsbulk"), json!([r"C:\a,b"]));
    assert_eq!(values("key,value\n1,a\\,b\\\\", "--backslash"), json!([r"a,b\"]));
}

#[test]
fn each_meaning_of_a_backslash_is_shown() {
    check_readings(
        "key,value\n1,\"say \\\"hi\\\"\"\n2,C:\\temp\\new\n",
        &[
            ("--key key --value value --dsbulk", r"line 3: key '2', value C:\temp\new"),
            ("--key key --value value --backslash", "line 3: key '2', value C:tempnew"),
        ],
    );
    // cqlsh escapes a quote without quoting the cell. The first such cell may come late.
    let rows: String = (0..1500).map(|key| format!("{key},-\n")).collect();
    check_readings(
        &format!("key,value\n{rows}z,{}\n", r#"{\"a\":\"x\"}"#),
        &[
            ("--key key --value value", r#"line 1502: key 'z', value {\"a\":\"x\"}"#),
            ("--key key --value value --dsbulk", r#"line 1502: key 'z', value {\"a\":\"x\"}"#),
            ("--key key --value value --backslash", r#"line 1502: key 'z', value {"a":"x"}"#),
        ],
    );
}

#[test]
fn first_line_may_be_a_header_or_a_row() {
    check_readings(
        "al,Bonn\nbo,Rome\n",
        &[
            ("--key al", r#"line 2: key 'bo', value {"al":"bo","Bonn":"Rome"}"#),
            ("--columns c1,c2 --key c1", r#"line 1: key 'al', value {"c1":"al","c2":"Bonn"}"#),
        ],
    );
    let quoted = readings("1,\"say \\\"hi\\\", then go\"\n");
    let (_, below) =
        quoted.iter().find(|it| it.0 == "--columns c1,c2 --key c1 --backslash").unwrap();
    assert!(below.contains(r#"{"c1":"1","c2":"say \"hi\", then go"}"#), "{below}");
    check_readings("id,name\n1,Al\n", &[("--key id", "")]);
}

#[test]
fn lifetimes_and_encodings_are_left_to_the_user() {
    check_readings(
        r#"[{"key":"port","flags":0,"value":"ODA4MA=="}]"#,
        &[
            ("--key key --value value --base64", "value 8080"),
            ("--key key --value value", "value ODA4MA=="),
            ("--key key", r#"value {"key":"port","#),
        ],
    );
    check_readings(
        r#"[{"key":"a","value":"1"},{"key":"sale","value":"2.50","expiresAt":4102444800000}]"#,
        &[
            ("--key key --value value --expires-column expiresAt", "'sale', expires 2100-01-01"),
            ("--key key --value value", "key 'sale', value 2.50"),
            ("--key key", "stores the whole row"),
        ],
    );
    check_readings(
        "id,cache_ttl,bottles\n1,60,2\n",
        &[("--key id --ttl-column cache_ttl", "expires in 1m"), ("--key id", "key '1', value")],
    );
    let item = r#"{"Item":{"pk":{"S":"a"},"sk":{"S":" "}}}"#;
    check_readings(item, &[("--key pk --key sk", "")]);
    assert_eq!(first(item, "--key pk --key sk")[0]["key"], "a/ ");
}

#[test]
fn folder_of_consul_has_an_empty_value() {
    let answer =
        r#"[{"Key":"app/","Flags":0,"Value":null},{"Key":"app/n","Flags":0,"Value":"Ng=="}]"#;
    let options = "--key Key --value Value --base64";
    assert_eq!(readings(answer)[0].0, options);
    assert_eq!(first(answer, options), json!([{"key": "app/"}, {"key": "app/n", "value": "6"}]));
    import(answer, "--bucket b --key Key --value Value").fails(2, "the value 'Value' is null");
}

#[test]
fn single_object_is_offered_as_a_key_for_each_member() {
    let file = r#"{"colour":"blue","size":9.0,"box":{"a":1}}"#;
    let offered = readings(file);
    assert_eq!(offered.len(), 2, "{offered:?}");
    let pair = |key, value| json!({"key": key, "value": value});
    let members = first(file, &offered[0].0);
    let members = members.as_array().unwrap().iter().map(|it| pair(&it["key"], &it["value"]));
    let expected = [("colour", "blue"), ("size", "9.0"), ("box", r#"{"a":1}"#)];
    assert!(members.eq(expected.map(|(key, value)| json!({"key": key, "value": value}))));
    for rows in [r#"{"id":"a","size":9}"#, r#"{"a":1} {"a":2}"#] {
        assert!(!import(rows, "").stderr.contains("--members"), "{rows}");
    }
    import("k,v\n1,2\n", "--bucket b --key k --members --dry-run").fails(2, "leave out --members");
}

#[test]
fn text_that_is_no_table_gets_no_proposal() {
    for (file, message) in [
        ("HSET u:1 name Al\nHSET u:2 name Bo\n", "but a list of commands"),
        ("hset u:1 name \"Al, A\"\nhset u:2 name \"Bo, B\"\n", "but a list of commands"),
        ("INSERT INTO t VALUES (1,'a');\nINSERT INTO t VALUES (2,'b');\n", "a list of commands"),
        ("HOST=a\nPORT=1\n", "'HOST=a' has no comma"),
        ("Dear Al, hello\nwell, yes, no\nso, long\nbye\n", "or a faulty one"),
    ] {
        let ran = import(file, "");
        ran.fails(2, "it is no table");
        ran.fails(2, message);
    }
    assert_eq!(readings("Set name,price\nCastle,1\n").len(), 2);
    let options = "--delimiter = --columns k,v --key k --value v";
    assert_eq!(first("SET a=1\n", options), json!([{"key": "SET a", "value": "1"}]));
}

#[test]
fn pipe_gets_the_proposal_of_its_file() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("in"), DSBULK).unwrap();
    let mut shell = command("sh", home.path());
    shell.current_dir(home.path()).args(["-c", "cat in | \"$0\" import -", DYN]);
    let piped = process::run(&mut shell).stderr;
    let piped = piped.replace("import -", "import in").replace("standard input", "in");
    assert_eq!(piped, import(DSBULK, "").stderr);
}
