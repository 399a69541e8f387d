//! Lets the interpreter check the time of a script at each operator.
//!
//! Luau checks it only at calls and at the ends of loops. But an operator can take milliseconds for
//! a long string, and a script has room for thousands in a row. So `a .. b` becomes `a .. CHECK^b`,
//! where a metamethod of `CHECK` returns `b`. No operator binds more tightly than `^`, so the
//! expression keeps its meaning.

use crate::reply::{Reply, error};

/// `prelude.lua` defines it.
const CHECK: &str = "__dynkv_check";

/// The same script with its checks, on the same lines.
pub(super) fn with_checks(mut source: &[u8]) -> Result<Vec<u8>, Reply> {
    let mut checked = Vec::with_capacity(2 * source.len());
    while !source.is_empty() {
        let (token, rest) = source.split_at(token_length(source).min(source.len()));
        source = rest;
        // Backticks enclose further expressions, and Lua 5.1 has none.
        if token == b"`" || token == CHECK.as_bytes() {
            return Err(error(format!("Error compiling script: {}", token.escape_ascii())));
        }
        // A loop converts its bounds even if it makes no round.
        if token == b"for" {
            checked.extend(format!("do local _ = {CHECK}^0 end ").bytes());
        }
        checked.extend(token);
        if is_operator(token) {
            checked.extend(format!(" {CHECK}^").bytes());
        }
    }
    Ok(checked)
}

/// Equality is left out, because it compares only the addresses of strings.
fn is_operator(token: &[u8]) -> bool {
    let operator = token.strip_suffix(b"=").unwrap_or(token);
    matches!(operator, b".." | b"//" | [b'<' | b'>' | b'+' | b'-' | b'*' | b'/' | b'%' | b'^'])
}

/// The length of the first token, as the lexer of Luau sees it. It may exceed that of `source`.
fn token_length(source: &[u8]) -> usize {
    let end = |from: usize, goes_on: fn(&u8) -> bool| {
        from + source.iter().skip(from).take_while(|byte| goes_on(byte)).count()
    };
    let is_of_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    match source {
        [b'-', b'-', rest @ ..] => match long_string_length(rest) {
            Some(length) => 2 + length,
            None => end(2, |byte| !b"\r\n".contains(byte)),
        },
        [b'[', ..] => long_string_length(source).unwrap_or(1),
        [quote @ (b'"' | b'\''), ..] => {
            let mut at = 1;
            while let Some(byte) = source.get(at).filter(|byte| *byte != quote) {
                at += if *byte == b'\\' { 2 } else { 1 };
            }
            at + 1
        }
        [b'0'..=b'9', ..] => {
            let digits = end(0, |byte| byte.is_ascii_digit() || b"._".contains(byte));
            let has_sign = matches!(source[digits..], [b'e' | b'E', b'+' | b'-', ..]);
            end(if has_sign { digits + 2 } else { digits }, is_of_name)
        }
        [b'.', b'.', b'.' | b'=', ..] | [b'/', b'/', b'=', ..] => 3,
        [b'.', b'.', ..] | [b'/', b'/', ..] => 2,
        [first, b'=', ..] if is_operator(&[*first]) => 2,
        _ => end(0, is_of_name).max(1),
    }
}

/// The length of `[[text]]` or `[=[text]=]`, if `source` begins so.
fn long_string_length(source: &[u8]) -> Option<usize> {
    let level = source.strip_prefix(b"[")?.iter().take_while(|byte| **byte == b'=').count();
    let text = source[1 + level..].strip_prefix(b"[")?;
    let closing = format!("]{}]", "=".repeat(level));
    let at = text.windows(closing.len()).position(|window| window == closing.as_bytes());
    Some(at.map_or(source.len(), |at| at + 2 * closing.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `@` stands for a check.
    #[test]
    fn checks_follow_the_operators_of_code() {
        for expected in [
            "return a ..@b <=@c +@ -@d ^@2 //@e == f ~= g",
            "a +=@1 b ..=@c f(...) t[u[1]] = 1e-5 -@.5E+3 -@0x1e-@1 -@a1e-@1",
            r#"return 'a-b' ..@"c\"+" ..@'\\' ..@[[-]=]+]] ..@[=[-]]+]=] ..@1"#,
            "a = 1 -- b - c's\n -@2 --[[ - \n + ]] *@3 --[= - \r /@4",
            "do local _ =@0 end for form = 1, 2 do end",
            "return 'a - \\",
            "return [=[ - ]]",
        ] {
            let source = expected.replace("do local _ =@0 end ", "").replace('@', "");
            let checked = String::from_utf8(with_checks(source.as_bytes()).unwrap()).unwrap();
            assert_eq!(checked.replace(&format!(" {CHECK}^"), "@"), expected);
        }
        assert!(with_checks(b"return `{a < b}`").is_err());
        assert!(with_checks(format!("local {CHECK} = 1").as_bytes()).is_err());
    }
}
