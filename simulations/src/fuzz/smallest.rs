//! Reduces an input that breaks a check to a smaller one that breaks the same check.

/// Most attempts for one input.
const TRIES: usize = 4_000;

/// `breaks` returns the broken check, if any. Returns the smallest input found, with its message.
pub(super) fn shrink(
    mut input: Vec<u8>,
    mut why: String,
    mut breaks: impl FnMut(&[u8]) -> Option<String>,
) -> (String, Vec<u8>) {
    let what = kind(&why);
    let mut tries = 0;
    let mut size = input.len().div_ceil(2);
    while size > 0 && tries < TRIES {
        let mut at = 0;
        let mut cut = false;
        while at < input.len() && tries < TRIES {
            let mut shorter = input.clone();
            shorter.drain(at..(at + size).min(input.len()));
            tries += 1;
            match breaks(&shorter) {
                Some(finding) if kind(&finding) == what => {
                    (input, why, cut) = (shorter, finding, true);
                }
                _ => at += size,
            }
        }

        // At size 1 the pass repeats until it removes nothing.
        if size > 1 || !cut {
            size /= 2;
        }
    }

    for at in 0..input.len() {
        if tries >= TRIES || input[at] == 0 {
            continue;
        }

        let mut plainer = input.clone();
        plainer[at] = 0;
        tries += 1;
        if let Some(finding) = breaks(&plainer).filter(|finding| kind(finding) == what) {
            (input, why) = (plainer, finding);
        }
    }

    (why, input)
}

/// Identifies a finding: the location of a panic, or the text of a broken check without its
/// numbers.
fn kind(why: &str) -> String {
    let place = if why.starts_with("it panics at ") {
        why.split(": ").next().unwrap_or(why)
    } else {
        ""
    };

    if place.is_empty() {
        why.chars()
            .filter(|c| !c.is_ascii_digit())
            .take(40)
            .collect()
    } else {
        place.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn irrelevant_bytes_are_removed() {
        let breaks = |input: &[u8]| {
            (input.contains(&7) && input.contains(&9))
                .then(|| format!("it holds {} bytes", input.len()))
        };

        let input: Vec<u8> = (0..=255).collect();
        assert_eq!(
            shrink(input, "it holds 256 bytes".to_owned(), breaks),
            ("it holds 2 bytes".to_owned(), vec![7, 9])
        );
    }

    #[test]
    fn a_reduced_input_breaks_the_same_check() {
        let breaks = |input: &[u8]| match input.len() {
            0..=3 => Some("it panics at b.rs:1:1: no".to_owned()),
            _ => Some(format!("it panics at a.rs:1:1: {}", input.len())),
        };

        let (why, input) = shrink(vec![1; 64], "it panics at a.rs:1:1: 64".to_owned(), breaks);
        assert_eq!(
            (why.as_str(), input),
            ("it panics at a.rs:1:1: 4", vec![0; 4])
        );
    }
}
