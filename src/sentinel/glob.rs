//! Patterns of `PSUBSCRIBE`.

/// Whether the complete `text` matches a pattern with `*`, `?`, `[a-z]`, `[^a-z]` and `\`, by the
/// rules of Redis. The number of steps is at most the product of both lengths.
pub(super) fn glob_matches(pattern: &[u8], text: &[u8]) -> bool {
    let (mut pattern_rest, mut text_rest) = (pattern, text);
    // The last star: the pattern after it, and the text after its current match.
    let mut star: Option<(&[u8], &[u8])> = None;
    loop {
        if let Some((b'*', after)) = pattern_rest.split_first() {
            (pattern_rest, star) = (after, Some((after, text_rest)));
            continue;
        }
        let step = text_rest
            .split_first()
            .and_then(|(byte, tail)| Some((match_byte(pattern_rest, *byte)?, tail)));
        match (step, star) {
            (Some(step), _) => (pattern_rest, text_rest) = step,
            (None, _) if pattern_rest.is_empty() && text_rest.is_empty() => return true,
            // Extend the match of the star by one byte.
            (None, Some((after, [_, tail @ ..]))) => {
                (pattern_rest, text_rest, star) = (after, tail, Some((after, tail)));
            }
            (None, _) => return false,
        }
    }
}

/// The rest of the pattern, if this byte matches its first element.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', rest @ ..] => match_class(rest, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

/// The pattern after `]`, if this byte is in the class. A class without `]` ends with the pattern.
fn match_class(mut pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let inverted = pattern.first() == Some(&b'^');
    pattern = &pattern[usize::from(inverted)..];
    let mut found = false;
    loop {
        pattern = match pattern {
            [] => break,
            [b']', rest @ ..] => {
                pattern = rest;
                break;
            }
            [b'\\', literal, rest @ ..] => {
                found |= *literal == byte;
                rest
            }
            [first, b'-', last, rest @ ..] => {
                found |= (*first.min(last)..=*first.max(last)).contains(&byte);
                rest
            }
            [literal, rest @ ..] => {
                found |= *literal == byte;
                rest
            }
        };
    }
    (found != inverted).then_some(pattern)
}

#[cfg(test)]
mod tests {
    use super::glob_matches;

    #[test]
    fn patterns_are_read_as_redis_reads_them() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("+switch-master", "+switch-master", true),
            ("switch-master", "+switch-master", false),
            ("[-+]sdown", "+sdown", true),
            ("[-+]sdown", "-sdown", true),
            ("[-+]sdown", "?sdown", false),
            ("+*down", "+sdown", true),
            ("*-*-*", "a-b-c", true),
            ("*-*-*", "a-bc", false),
            ("a*b*c", "abxbyc", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("[\\]]", "]", true),
            ("[a", "a", true),
            ("[", "a", false),
            ("\\", "\\", true),
            ("**", "ab", true),
        ] {
            assert_eq!(
                glob_matches(pattern.as_bytes(), text.as_bytes()),
                expected,
                "{pattern} {text}"
            );
        }
    }

    /// With every star tried at every place this would not end.
    #[test]
    fn many_stars_cost_little() {
        let pattern = "*a".repeat(100) + "b";
        assert!(!glob_matches(pattern.as_bytes(), "a".repeat(200).as_bytes()));
    }
}
