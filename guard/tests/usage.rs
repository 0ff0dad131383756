//! Tests the arguments of the program `guard`.

use std::process::Command;

#[test]
fn wrong_arguments_get_one_line_and_exit_code_2() {
    for (arguments, cause) in [
        ("server", "--dir is missing"),
        ("server --dir d --memory much", "expected a size"),
        ("server --dir d --rejuvenate 18446744073709551615s1000ms", "expected a period"),
        ("server --dir d -- true", "unexpected argument"),
        ("server --dir /no/such/folder", "cannot read /no/such/folder/cluster.toml"),
        ("--dir d --id 0 --replay -- true", "invalid option '--replay'"),
        ("--dir d --id 0", "COMMAND is missing"),
    ] {
        let said = Command::new(env!("CARGO_BIN_EXE_guard")).args(arguments.split(' ')).output();
        let (code, text) = said.map(|it| (it.status.code(), it.stderr)).unwrap();
        let text = String::from_utf8(text).unwrap();
        assert_eq!((code, text.lines().count()), (Some(2), 1), "{arguments}: {text}");
        assert!(text.contains(cause), "{arguments}: {text}");
    }
}
