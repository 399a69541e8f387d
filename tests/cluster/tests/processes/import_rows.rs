//! Files of other programs are read like clean ones, or refused with one message.

use std::fs;
use std::process::Command;

use dynkv_tests::process::{self, CommandOutput, command};
use serde_json::{Value, json};

use crate::DYN;
use crate::data::{report, run};
use crate::fleet::Fleet;

/// The output of `etcdctl get --prefix '' -w json` of etcd 3.4.
const ETCD: &str = include_str!("../../../../fuzz/seeds/import/etcd");

/// Runs `dyn import in` without a cluster.
pub(crate) fn import(file: impl AsRef<[u8]>, options: &str) -> CommandOutput {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("in"), file).unwrap();
    let mut import = command(DYN, home.path());
    import.current_dir(home.path()).args(["import", "in"]).args(options.split_whitespace());
    process::run(&mut import)
}

/// The first entries of a dry run, without their bucket.
#[track_caller]
pub(crate) fn first(file: impl AsRef<[u8]>, options: &str) -> Value {
    let printed = import(file, &format!("--bucket b --dry-run --json {options}")).ok();
    let mut first = serde_json::from_str::<Value>(&printed).unwrap()["first"].take();
    for entry in first.as_array_mut().unwrap() {
        entry.as_object_mut().unwrap().retain(|name, value| name != "bucket" && value != "");
    }
    first
}

/// A dry run of a folder with these files.
fn import_folder(files: &[(&str, &str)]) -> CommandOutput {
    let home = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = home.path().join("in").join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let arguments = "import in --bucket b --key k --dry-run".split(' ');
    process::run(command(DYN, home.path()).current_dir(home.path()).args(arguments))
}

fn object(key: &str, value: &str) -> Value {
    json!({"key": key, "value": value, "content_type": "application/json"})
}

#[test]
fn files_of_spreadsheets_read_like_clean_ones() {
    let clean = "id,name\n007,\"Zoë, \"\"Z\"\"\nX\"\n1.10,\n";
    let expected = json!([
        object("007", r#"{"id":"007","name":"Zoë, \"Z\"\nX"}"#),
        object("1.10", r#"{"id":"1.10","name":""}"#)
    ]);
    let with = |delimiter: &str, end: &str| {
        format!(
            "id{delimiter}name{end}007{delimiter}\"Zoë, \"\"Z\"\"\nX\"{end}1.10{delimiter}{end}"
        )
    };
    let utf16 =
        |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
    let files: [Vec<u8>; 15] = [
        clean.into(),
        with(";", "\r\n").into(),
        with("|", "\r").into(),
        with("\t", "\n\n").into(),
        with(",", ",,\n,,,\n").into(),
        format!("sep=:\n{}", with(":", "\n")).into(),
        format!("\u{feff}{}", clean.trim_end()).into(),
        format!("ID;\nStock, in \"May\";\n;\n{}", with(";", "\n")).into(),
        format!("Sorted by id,,\n{}", with(",", ",\n")).into(),
        format!("[2031] Stock\n{clean}").into(),
        clean.replace("1.10", "\u{feff}1.10").into(),
        clean.replace("id,name", " id , name").into(),
        clean.replace("id,", "id, ").replace("1.10,", "1.10, ").into(),
        utf16(&format!("\u{feff}{}", with("\t", "\r\n")), u16::to_le_bytes),
        utf16(&format!("\u{feff}{clean}"), u16::to_be_bytes),
    ];
    for file in files {
        assert_eq!(first(&file, "--key id"), expected, "{}", file.escape_ascii());
    }
    for (unmarked, name) in
        [(utf16(clean, u16::to_le_bytes), "utf-16le"), (utf16(clean, u16::to_be_bytes), "utf-16be")]
    {
        import(&unmarked, "--bucket b --key id").fails(2, "--encoding utf-16le or utf-16be");
        assert_eq!(first(&unmarked, &format!("--key id --encoding {name}")), expected);
    }
    let value = |value| json!([{"key": "1", "value": value}]);
    assert_eq!(first("k, v\n1,  a", "--key k --value v"), value(" a"));
    assert_eq!(first("k, v\n1,\" a\"", "--key k --value v"), value(" a"));
    assert_eq!(first("Sorted by,k,\nk,v,w\n1,a,b", "--key k --value v"), value("a"));
    assert_eq!(first("k,v\n1,a", "--key k --value v --encoding latin-1"), value("a"));
    assert_eq!(first("k,v\n1, a\0", "--key k --value v"), value(" a\0"));
    let options = "--key item_id --value name --encoding windows-1252";
    assert_eq!(first(b"Item ID,NAME\n1,\x80\xe9", options), value("€é"));
    assert_eq!(first("k\tv\n1\t\"a\" b", "--key k --value v --no-quotes"), value("\"a\" b"));
}

#[test]
fn json_keeps_its_digits_in_every_layout() {
    let row = r#"{"id":12345678901234567890123,"a":[1.10,1e400,{"b":"é \" ]"}]}"#;
    let expected = json!([object("12345678901234567890123", row), object("x", r#"{"id":"x"}"#)]);
    for file in [
        format!("{row}\n{{\"id\":\"x\"}}\n"),
        format!("[{row},{{\"id\":\"x\"}}]"),
        format!("\u{feff}[\r\n{},\r\n{{ \"id\" : \"x\" }}\r\n]", row.replace(',', " ,\r\n ")),
        format!("[{}] [] {{\"id\":\"\\u0078\"}}", row.replace('é', "\\u00e9")),
    ] {
        assert_eq!(first(&file, "--key id"), expected, "{file}");
    }
    assert_eq!(first(r#"{"k":"a","v":1.10}"#, "--key k --value v")[0]["value"], "1.10");
}

#[test]
fn lifetimes_are_durations_or_dates() {
    let ttls = first("k,t\na,30m\nb,90\nc,none\nd,", "--key k --value k --ttl-column t");
    assert_eq!((&ttls[0]["ttl_ms"], &ttls[1]["ttl_ms"]), (&json!(1_800_000), &json!(90_000)));
    assert_eq!((&ttls[2]["ttl"], &ttls[3]), (&json!("none"), &json!({"key": "d", "value": "d"})));
    for date in [
        "4102444800",
        "4102444800000",
        "2100-01-01",
        "2100-01-01 00:00",
        "2100-01-01T00:00:00.000Z",
        "2100-01-01T05:30:00+05:30",
        "2099-12-31 19:00:00-05",
        "2099-12-31 19:00 −05:00",
        "2100-01-01T01:00+1",
        "2100-01-01T05:30+530",
        "2100-01-01T05:30+5:30",
    ] {
        let entries = first(format!("k,t\nold,2001-01-01\na,{date}"), "--key k --expires-column t");
        assert_eq!(entries[0]["expires_ms"], 4_102_444_800_000_u64, "{date}");
    }
}

#[test]
fn exports_of_other_stores_are_decoded() {
    let item = r#"{"pk":{"S":"u"},"sk":{"N":"1.10"},"t":{"N":"4102444800"},"m":{"M":{"l":{"L":[{"NULL":true},{"BOOL":false},{"NS":["1","2"]},{"B":"/w=="}]}}}}"#;
    let plain = r#"{"pk":"u","sk":1.10,"t":4102444800,"m":{"l":[null,false,[1,2],"/w=="]}}"#;
    let mut expected = object("u/1.10", plain);
    expected["expires_ms"] = 4_102_444_800_000_u64.into();
    let options = "--key pk --key sk --expires-column t";
    let scan = |rest: &str| format!(r#"{{"Count": 1, "Items": [{item}], {rest}}}"#);
    for file in [format!(r#"{{"Item":{item}}}"#), scan(r#""ConsumedCapacity": null"#)] {
        assert_eq!(first(&file, options), json!([expected]), "{file}");
    }
    // DynamoDB never expires this item, so it must not be left out.
    assert_eq!(first(item.replace("4102444800", "0"), options)[0]["key"], "u/1.10");
    let page = import(scan(r#""NextToken": "x""#), "--bucket b --key pk --dry-run");
    assert!(page.code == Some(5) && page.stderr.contains("not complete"), "{page:?}");

    let mut pairs = vec![
        json!({"key": "/app/a", "value": "1"}),
        json!({"key": "/app/bin", "value_base64": "/wBi"}),
        json!({"key": "/app/empty"}),
    ];
    assert_eq!(first(ETCD, "--leased skip"), json!(pairs));
    pairs.push(json!({"key": "/app/lock", "value": "me", "ttl_ms": 60_000}));
    assert_eq!(first(ETCD, "--leased 1m"), json!(pairs));
}

/// Without a cluster, so each of these messages comes before the first write.
#[test]
#[ignore = "`.ci/run clusters`"]
fn ambiguous_files_get_one_message() {
    let many: String = (0..70_000).map(|n| format!("{n}\n")).collect();
    let many = format!("k\n{many}5\n");
    for (file, options, message) in [
        (
            "k,v\r\n\r\na,\"1\r\n2\"\r\nb,\r\na,\r\nb,",
            "",
            "line 6: the key 'a' is also in line 3, and 2",
        ),
        (&many, "", "line 70002: the key '5' is also in line 7:"),
        ("k,v\na/b,c\na,b/c", "--key v", "--key-separator"),
        ("k,v,v\n1,2,3", "", "line 1: two columns have the name 'v'"),
        ("K,k_\n1,2", "", "can mean 'K' or 'k_'"),
        ("a;b\n1;2\nk;3", "", "line 1: the header has no column 'k', only 'a', 'b'"),
        ("k,v\r1,2\r3,\"4\r5,6", "", "line 3: cell 2 opens a quote that is not closed"),
        ("k,v\n1,\"2\n3,\"4\"\n", "", "line 2: cell 2 opens a quote that is not closed"),
        ("k,v\n1,2\n3", "", "line 3: the row has 1 cell, and the header in line 1 has 2"),
        ("k,v\n1,2,3", "", "line 2: the row has 3 cells"),
        ("k,v,w\n1,2,3\n4,Smith, J,", "", "line 3: the row has 4 cells"),
        ("k,,v\n0,a,b", "", "line 2: column 2 contains 'a', but has no name"),
        ("k,v\n1, \"2\"", "", "line 2: cell 2 has a space before its opening quote"),
        ("k,v,w\n1,2,3\nV,K,x\n4,5,6", "", "line 3: the row repeats the header"),
        ("k,v\n1,2\n\u{feff}\"k\",\"v\"", "", "line 3: the row repeats the header"),
        ("k,v\n1,café", "--encoding gbk", "the text is UTF-8: leave out --encoding"),
        ("k,v\n1,café", "--encoding shift_jis", "the text is UTF-8: leave out --encoding"),
        (r#"{"k":{"$oid":"1","x":2}}"#, "", "the key 'k' is an object"),
        ("k,v\n1,2\nk,v", "", "line 3: the row repeats the header"),
        ("By,k\nk,v\n1,2", "", "line 2: this row and line 1 both name the column of the key"),
        ("k\né", "--encoding windows-1252", "the text is UTF-8: leave out --encoding"),
        ("k,ttlMs\na,60000", "--ttl-column ttl_ms", "would be seconds, but its column is named"),
        ("k,TTL (days)\na,7", "--ttl-column ttl(days)", "would be seconds"),
        ("k,t\na,203101311200", "--expires-column t", "is not a clear date"),
        ("k,t\na,20310131120000", "--expires-column t", "is not a clear date"),
        ("k,t\na,2031-01-31T12:00+99:99", "--expires-column t", "is not a clear date"),
        ("{\"_k\":1}\n{\"_k\":2,\"k\":3}", "", "line 2: 'k' means the member 'k' here, and '_k'"),
        ("k,v\n ,2", "", "line 2: the key 'k' is empty"),
        ("k,t\na,1900000000", "--ttl-column t", "line 2: the lifetime '1900000000' can be a"),
        ("k,t\na,3600", "--expires-column t", "line 2: the expiry '3600' can be a duration"),
        ("k,t\na,01/02/2031", "--expires-column t", "is not a clear date"),
        ("[{\"k\":1},\n{\"j\":2}]", "", "line 2, object 2: the object has no member 'k'"),
        ("[{\"k\":1},\n{\"k\":2}", "", "line 2: the JSON is cut off"),
        ("{\"k\":1}\n{\"k\":2\n{\"k\":3}", "", "line 3: this is not JSON"),
        (r#"{"k":1,"k":2}"#, "", "two members have the name 'k'"),
        (r#"{"k":null}"#, "", "the key 'k' is null"),
        (r#"{"k":1}"#, "--ttl-column t", "no object has the member 't'"),
        ("\n,,\n", "", "it is empty"),
    ] {
        import(file, &format!("--bucket b --key k {options}")).fails(2, message);
    }
    import(b"k\na\n\xe9\n", "--bucket b --key k").fails(2, "line 3: the text is not UTF-8");
    let mixed = [&b"k,v\n1,\xe9\n"[..], "2,crème brûlée à emporter".as_bytes()].concat();
    import(mixed, "--bucket b --key k --encoding latin1").fails(2, "a part of the text is UTF-8");
    import("\n".repeat(1 << 20) + "k\n1", "--bucket b --key k").fails(2, "has no header");
    import(ETCD, "--bucket b").fails(2, "object 4: the key '/app/lock' has a lease");
}

#[test]
fn two_delimiters_need_a_header_or_the_option() {
    let options = "--columns id,price --key id --value price";
    let pair = json!({"key": "1001", "value": "4,20"});
    for (delimiter, name) in [(";", "';'"), ("\t", "tab"), ("|", "'|'")] {
        let rows = "1001;4,20\n1002;3,50\n".replace(';', delimiter);
        let with_empty_column = rows.replace('\n', &format!("{delimiter}\n"));
        let with_third_column = rows.replace(delimiter, &format!("{delimiter}tea{delimiter}"));
        let with_footer = format!("{rows}net, in EUR\n");
        for file in [rows.clone(), with_empty_column, with_third_column, with_footer] {
            import(file, &format!("--bucket b --dry-run {options}"))
                .fails(2, &format!("add --delimiter {name} or --delimiter ','"));
        }
        let named = format!("{options} --delimiter {}", name.trim_matches('\''));
        assert_eq!(first(&rows, &named)[0], pair);
        assert_eq!(first(format!("{rows}1003{delimiter}5\n"), options)[0], pair);
    }
    import("1\ta;b\n", &format!("--bucket b --dry-run {options}")).fails(2, "--delimiter tab");
    import("1;2;3\n", &format!("--bucket b --dry-run {options}")).fails(2, "the row has 3 cells");
    assert_eq!(first("1,a;b\n2,c\n", options)[0], json!({"key": "1", "value": "a;b"}));
    assert_eq!(first("a;b\nc\n", "--columns k --key k")[0]["key"], "a;b");
}

#[test]
fn first_of_two_joined_tables_is_no_title() {
    for (header, rows) in [("k,v", 20), ("k,v", 1), ("k", 2), ("k,v,", 2), ("id,v", 20)] {
        let row = |n| header.replace(['k', 'v'], &format!("{n}")) + "\n";
        let first: String = (0..rows).map(row).collect();
        let second: String = (20..100).map(|n| format!("{n},a,b\n")).collect();
        import(format!("{header}\n{first}k,v,w\n{second}"), "--bucket b --key k --dry-run")
            .fails(2, "line 1: a table seems to begin here");
    }
    let comments = "# one, two\n".repeat(20);
    for title in ["Account,17\nFrom,May\nTo,June\n", &comments] {
        assert_eq!(first(format!("{title}k,v,w\n1,a,b\n"), "--key k")[0]["key"], "1");
    }
}

#[test]
fn number_is_not_seconds_below_another_unit() {
    let options = |column| format!("--key k --ttl-column {column}");
    for column in
        "ttl_h pttl PTTL ttlHrs TTLMS ttlhours ttl_d ttl(m) ttl_us milli_seconds Tage".split(' ')
    {
        import(format!("k,{column}\na,24"), &format!("--bucket b --dry-run {}", options(column)))
            .fails(2, "would be seconds");
        assert_eq!(first(format!("k,{column}\na,24h"), &options(column))[0]["ttl_ms"], 86_400_000);
    }
    for column in ["ttl", "ttl_s", "cacheTtl", "lifetime", "min_ttl_seconds"] {
        assert_eq!(first(format!("k,{column}\na,24"), &options(column))[0]["ttl_ms"], 24_000);
    }
}

#[test]
fn files_of_pandas_r_and_mongoexport_are_read() {
    for file in [",k,v\n0,a,\n1,b,2\n", "\"\",\"k\",\"v\"\n\"0\",\"a\",\n\"1\",\"b\",2\n"] {
        let rows = [r#"{"":"0","k":"a","v":""}"#, r#"{"":"1","k":"b","v":"2"}"#];
        assert_eq!(first(file, "--key k"), json!([object("a", rows[0]), object("b", rows[1])]));
        assert_eq!(first(file, "--key="), json!([object("0", rows[0]), object("1", rows[1])]));
    }
    assert_eq!(first(",k\n,a\n", "--key k"), json!([object("a", r#"{"k":"a"}"#)]));

    let row =
        r#"{"_id":{"$oid":"65f0"},"n":{"$numberLong":"7"},"t":{"$date":"2100-01-01T00:00:00Z"}}"#;
    let mut expected = object("65f0/7", row);
    expected["expires_ms"] = 4_102_444_800_000_u64.into();
    assert_eq!(first(row, "--key _id --key n --expires-column t"), json!([expected]));
}

#[test]
fn every_date_of_mongoexport_is_read() {
    let row = |date: &str| format!(r#"{{"k":1,"t":{{"$date":{date}}}}}"#);
    for (date, ms) in [
        (r#"{"$numberLong":"4102444800123"}"#, 4_102_444_800_123_u64),
        ("4102444800123", 4_102_444_800_123),
        (r#"{"$numberLong":"253402300799000"}"#, 253_402_300_799_000),
    ] {
        assert_eq!(first(row(date), "--key k --expires-column t")[0]["expires_ms"], ms, "{date}");
        import(row(date), "--bucket b --key k --ttl-column t").fails(2, "is a date");
    }
    // As seconds, this would be the year 2100.
    import(row(r#"{"$numberLong":"4102444800"}"#), "--bucket b --key k --expires-column t")
        .fails(2, "the expiry '1970-02-17T11:34:04.8Z' is not a clear date from 1973");
    let numbers = r#"{"k":{"$numberDecimal":"1.10"},"t":{"$numberDouble":"60.0"}}"#;
    let entry = &first(numbers, "--key k --ttl-column t")[0];
    assert_eq!((&entry["key"], &entry["ttl_ms"]), (&json!("1.10"), &json!(60_000)));
}

#[test]
fn rows_inside_an_object_are_pointed_out() {
    let item = r#"{"k":{"S":"a"}}"#;
    let request = format!(r#"{{"Item":{item}}}"#);
    let batch = format!(r#"{{"My-Orders":[{{"PutRequest":{request}}}]}}"#);
    for (file, filter) in [
        (batch.clone(), r#"."My-Orders"[].PutRequest"#),
        (format!(r#"{{"RequestItems":{batch}}}"#), r#"."RequestItems"."My-Orders"[].PutRequest"#),
        (format!(r#"{{"Responses":{{"T":[{item}]}},"Next":{{}}}}"#), r#"."Responses"."T"[]"#),
        (r#"{"total":1,"data":[{"k":"a"}]}"#.into(), r#"."data"[]"#),
    ] {
        for options in ["", "--bucket b --key k"] {
            import(&file, options).fails(2, &format!("take them out with `jq -c '{filter}'`"));
        }
    }
    assert_eq!(first(request, "--key k"), json!([object("a", r#"{"k":"a"}"#)]));
}

#[test]
fn rows_of_different_lengths_are_named() {
    let message = "line 2: the row has 2 cells, and the first row has 3";
    for file in ["al,x,y\nal,y\n", "al,x,x\nbo,y\n", "1,a,b\n2,1\n3,d,e,f\n"] {
        let cause = format!("without a header, `--columns c1,c2,c3 --key c1` fails: {message}");
        import(file, "").fails(2, &cause);
        import(file, "--bucket b --columns k,v,w --key k").fails(2, message);
    }
}

#[test]
fn dynamodb_tells_attributes_apart_by_case() {
    let item = |key: &str, name: &str| {
        json!({"Item": {"k": {"S": key}, name: {"N": "4102444800"}}}).to_string()
    };
    let expiring = |file: &str, name: &str| {
        let entries = first(file, &format!("--key k --expires-column {name}"));
        let entries = entries.as_array().unwrap().iter();
        entries.map(|entry| entry.get("expires_ms").is_some()).collect::<Vec<_>>()
    };
    let file = item("a", "TTL") + &item("b", "ttl") + &item("c", "TTL");
    assert_eq!(expiring(&file, "ttl"), [false, true, false]);
    assert_eq!(expiring(&file, "TTL"), [true, false, true]);
    assert_eq!(expiring(&item("a", "TTL"), "ttl"), [true]);
}

#[test]
fn export_without_its_summary_is_incomplete() {
    let data = ("a/data/1.json", r#"{"Item":{"k":{"S":"a"}}}"#);
    let summary = ("a/manifest-summary.json", r#"{"itemCount":1}"#);
    for files in [
        &[data, ("a/_started", "")][..],
        &[data, ("a/manifest-files.json", "{}")],
        &[data, (summary.0, r#"{"itemCou"#)],
        &[data, summary, ("b/_started", "")],
    ] {
        let ran = import_folder(files);
        assert!(ran.code == Some(5) && ran.stderr.contains("is missing or damaged"), "{ran:?}");
    }
    let whole = import_folder(&[data, summary, ("a/_started", ""), (".old.csv", "k\nb")]);
    assert!(whole.code == Some(0) && whole.stderr.contains("(first: '.old.csv')"), "{whole:?}");
}

#[test]
fn scan_is_complete_with_all_its_pages() {
    // A plus marks the pages which say that more rows follow.
    for (names, code) in [
        ("p1+ p2+ p3+ p4+ p5+ p6+ p7+ p8+ p9+ p10", 0),
        ("p01+ p02+ p03+ p04+ p05+ p06+ p07+ p08+ p09+ p10", 0),
        ("p0+ p1", 0),
        ("scan-20310304", 0),
        ("first+ last", 0),
        ("s1-p1+ s1-p2 s2-p1", 0),
        ("p1+ p2+", 5),
        ("p1+ p3", 5),
        ("p2+ p3", 5),
        ("s1-p1+ s1-p2 s2-p2+ s2-p3", 5),
        ("first+ second+", 5),
        ("s1-p1+ s2-p1+ s2-p2", 5),
    ] {
        let page = |name: &str| {
            let key = json!({"k": {"S": name}});
            let next = name.ends_with('+').then_some(&key);
            let page = json!({"Items": [&key], "LastEvaluatedKey": next});
            (name.replace('+', "") + ".json", page.to_string())
        };
        let pages: Vec<_> = names.split(' ').map(page).collect();
        let files: Vec<_> = pages.iter().map(|(name, text)| (&**name, &**text)).collect();
        let ran = import_folder(&files);
        assert_eq!(ran.code, Some(code), "{names}: {ran:?}");
    }
}

#[test]
fn other_formats_are_named() {
    for (file, message) in [
        (&b"REDIS0011\xfa"[..], "a Redis dump"),
        (b"*2\r\n$6\r\nSELECT\r\n", "(AOF)"),
        (b"PK\x03\x04\x14\0[Content_Types].xml", "a workbook (xlsx)"),
        (b"SQLite format 3\0", "sqlite3 -json"),
        (b"// today\n{\"k\":1}", "JSON below a comment"),
        (b"$ion_1_0 {Item:{}}", "DYNAMODB_JSON"),
        (b"dynkv snapshot 1\n", "dyn export --from"),
        (b"Title\n\nid;price\n1;2,50\n", "'id', 'price': name the bucket and the key"),
        (b"I D\tprice\n1\t2\n", "`dyn import in --bucket BUCKET --key 'I D' --dry-run`"),
        (b"id;price, EUR\na;1,50\n", "begins with 'id', 'price, EUR'"),
        (b"/app/a\n1\n", "needs `-w json`"),
        (br#"[{"key":"a","value":1}]"#, "--key key --value value"),
        (ETCD.as_bytes(), "an export of etcd: name the bucket"),
    ] {
        import(file, "").fails(2, message);
    }
}

#[test]
fn no_form_of_a_backup_becomes_values() {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name);
    let release = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/0.1.7.tar.gz");
    let unpack = ["-xzf", release, "./backups/s", "./data-n3"];
    process::run(Command::new("tar").current_dir(&home).args(unpack)).ok();
    fs::create_dir(path("loose")).unwrap();
    fs::copy(path("backups/s/s.n1.snapshot"), path("loose/renamed")).unwrap();
    let import = |words: &str| {
        let mut import = command(DYN, home.path());
        process::run(import.current_dir(&home).arg("import").args(words.split(' ')))
    };
    for (words, source) in [
        ("backups/s", "backups/s`"),
        ("backups/s --bucket b --key name", "backups/s`"),
        ("backups", "backups/s`"),
        (".", "./backups/s`"),
        ("backups/s/manifest.json --bucket b --key name", "FOLDER"),
        ("backups/s/manifest.json", "FOLDER"),
        ("loose", "loose/renamed`"),
        ("data-n3", "data-n3`"),
        ("data-n3/store", "data-n3/store`"),
        ("data-n3/store/keyspaces/1", ""),
    ] {
        import(words).fails(2, &format!("`dyn export --from {source}"));
    }

    // Files that only look alike, and an export that was saved beside its backup.
    fs::create_dir(path("site")).unwrap();
    fs::write(path("site/manifest.json"), r#"{"name": "shop"}"#).unwrap();
    fs::write(path("site/notes"), "dynkv snapshot runs at night\n").unwrap();
    import("site --dry-run").ok();
    std::os::unix::fs::symlink(path("data-n3"), path("site/link")).unwrap();
    let ran = import("site --dry-run");
    assert!(ran.code == Some(3) && ran.stderr.contains("is not a file but a link"), "{ran:?}");
    fs::write(path("backups/s/keys.ndjson"), r#"{"key": "k", "value": "v"}"#).unwrap();
    import("backups/s/keys.ndjson --dry-run").ok();
}

#[test]
fn doubtful_rows_get_a_remark() {
    let remarks = |file, options| {
        let ran = import(file, &format!("--bucket b --key k --dry-run {options}"));
        assert_eq!(ran.code, Some(0), "{ran:?}");
        ran.stderr
    };
    for (file, options, remark) in [
        (
            "k\tv\n1\t\"\n2\t5\n3\t\"\n4\t6",
            "",
            "in 1 row, the lines inside a quoted cell look like",
        ),
        ("k,v\n1,a\nk,w", "", "in 1 row, the key is the name of its column"),
        ("k;v\n1,23457E+12;a", "", "has rounded (first: '1,23457E+12')"),
        ("k,items\na,60\nb,1m", "--ttl-column items", "in 1 row, the lifetime has no unit"),
    ] {
        assert!(remarks(file, options).contains(remark), "{file}");
    }
    assert!(remarks("k,v\n1,\"Dear Al,\nthanks\"\n2,\"b\n\"", "").starts_with("dry run"));
}

#[test]
fn faulty_entries_are_still_refused_line_by_line() {
    for (file, keys) in [
        ("[INFO] started\n{\"key\":\"a\",\"value\":\"1\"}", 1),
        (r#"{"key":"a","value":1}"#, 0),
        (r#"{"key":"a","value":"1","colour":"red"}"#, 0),
        (r#"{"key":"a","value":"1","tag":"red"}"#, 0),
        (r#"{"key":"a","value":"1","context":"menu"}"#, 0),
        (r#"{"complete":true,"keys":0}"#, 0),
    ] {
        let ran = import(file, "--dry-run --json");
        assert_eq!(ran.code, Some(3), "{ran:?}");
        let report: Value = serde_json::from_slice(&ran.stdout).unwrap();
        assert_eq!((&report["keys"], &report["refused"]), (&json!(keys), &json!(1)), "{file}");
        assert_eq!(ran.stderr.contains("--key MEMBER"), keys == 0, "{ran:?}");
    }
}

#[test]
fn file_that_changes_after_its_check_is_not_written() {
    let fleet = Fleet::start();
    let home = tempfile::tempdir().unwrap();
    // The import opens the cluster file after the check, so a named pipe holds it there.
    let script = r#"printf 'k,v\na,1000\nb,2\n' > in && mkfifo "$1.pipe"
        "$0" import in --bucket b --key k --cluster "$1.pipe" &
        { printf 'k,v\na,10' > in; cat "$1"; } > "$1.pipe"
        wait $!"#;
    let mut shell = command("sh", home.path());
    shell.current_dir(home.path()).args(["-c", script, DYN]).arg(fleet.cluster_file());
    let ran = process::run(&mut shell);
    assert!(ran.code == Some(5) && ran.stderr.contains("has changed during"), "{ran:?}");
    assert_eq!(run(&fleet, "get b/a").code, Some(1));
}

#[test]
fn dry_run_cannot_control_the_terminal() {
    let text = "\u{1b}[2J\u{9b}\u{7f}\u{202e}";
    let file = format!("k,v\n{text},{text}");
    for options in ["", "--json"] {
        let printed = import(&file, &format!("--bucket b --key k --value v --dry-run {options}"));
        let printed = printed.ok();
        assert!(printed.chars().all(|it| it == '\n' || (' '..='~').contains(&it)), "{printed:?}");
    }
    assert_eq!(first(&file, "--key k --value v"), json!([{"key": text, "value": text}]));
}

#[test]
fn repeated_import_of_rows_makes_no_siblings() {
    let fleet = Fleet::start();
    let options = "--bucket b --key k --value v --verify";
    let import = |rows: &str| {
        fs::write(fleet.path("in"), rows).unwrap();
        run(&fleet, &format!("import {} {options}", fleet.text("in")))
    };
    import("k,v\na,1\nb,2\na,3").fails(2, "also in line 2");
    assert_eq!(run(&fleet, "get b/b").code, Some(1));
    assert!(import("k,v\na,1\nb,2").stderr.contains("stored 2 keys"));
    let again = import("k,v\na,1\nb,3\nc,4").stderr;
    assert!(
        again.contains("stored 2 keys") && again.contains("unchanged 1; verified 3"),
        "{again}"
    );
    let siblings = report(&fleet, "get b/b")["siblings"].take();
    assert_eq!((&siblings[0]["value"], &siblings[1]), (&json!("3"), &Value::Null));
}

#[test]
fn pipes_and_folders_of_dynamodb_are_read_whole() {
    let home = tempfile::tempdir().unwrap();
    let shell = |script: &str| {
        let mut shell: Command = command("sh", home.path());
        process::run(shell.current_dir(home.path()).args(["-c", script, DYN]))
    };
    let options = "--bucket b --key k --dry-run";
    let made = r#"mkdir -p e/data && touch e/_started && echo '{"itemCount":2}' > e/manifest-summary.json
        gzip < /dev/null > e/data/0.json.gz
        for k in 1 2; do echo '{"Item":{"k":{"N":"'$k'"}}}' | gzip > e/data/$k.json.gz; done"#;
    shell(made).ok();
    let piped = shell(&format!("cat e/data/* | \"$0\" import - {options}")).ok();
    assert!(piped.contains(r#"{"k":2}"#), "{piped}");
    assert_eq!(shell(&format!("\"$0\" import e {options}")).ok(), piped);
    shell(&format!("cp e/data/1.json.gz e/data/3 && \"$0\" import e {options}"))
        .fails(2, "data/3: line 1: the key '1' is also in data/1.json.gz: line 1");
    let lacking = shell(&format!("rm e/data/[23]* && \"$0\" import e {options}"));
    assert!(lacking.code == Some(5) && lacking.stderr.contains("counts 2 items"), "{lacking:?}");
    let above = shell(&format!("mkdir s3 && mv e s3 && \"$0\" import s3 {options}"));
    assert_eq!((above.code, above.stderr), (lacking.code, lacking.stderr));
}
