//! Compares two lists of lines with Myers' algorithm, in bounded time and memory.

use std::iter::repeat_n;

/// Most added and removed lines for which the shortest script is found. Memory grows with its square.
const EDITS_MAX: usize = 2_000;
/// Most equal lines that the search may step over. Repetitive text makes it do so again and again.
const MATCHES_MAX: usize = 5_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Edit {
    Keep,
    Remove,
    Add,
}

/// The steps that turn one list into another.
#[derive(Debug)]
pub(super) struct Script {
    pub(super) edits: Vec<Edit>,
    /// The search gave up, so the script replaces everything from the first change to the last.
    pub(super) is_coarse: bool,
}

pub(super) fn compare<T: PartialEq>(old: &[T], new: &[T]) -> Script {
    let head = common(old.iter(), new.iter());
    let (old, new) = (&old[head..], &new[head..]);
    let tail = common(old.iter().rev(), new.iter().rev());
    let (old, new) = (&old[..old.len() - tail], &new[..new.len() - tail]);
    let middle = shortest(old, new);
    let is_coarse = middle.is_none() && !old.is_empty() && !new.is_empty();
    let middle = middle.unwrap_or_else(|| {
        repeat_n(Edit::Remove, old.len()).chain(repeat_n(Edit::Add, new.len())).collect()
    });
    let edits = repeat_n(Edit::Keep, head).chain(middle).chain(repeat_n(Edit::Keep, tail));
    Script { edits: edits.collect(), is_coarse }
}

fn common<T: PartialEq>(old: impl Iterator<Item = T>, new: impl Iterator<Item = T>) -> usize {
    old.zip(new).take_while(|(old, new)| old == new).count()
}

/// `rounds[edits][removed]` is how far into `old` a script can get with so many edits, of which so
/// many are removals. Its position in `new` follows from that.
fn shortest<T: PartialEq>(old: &[T], new: &[T]) -> Option<Vec<Edit>> {
    let mut rounds: Vec<Vec<usize>> = Vec::new();
    let mut matches = 0;
    for edits in 0..=EDITS_MAX {
        let mut round = Vec::with_capacity(edits + 1);
        for removed in 0..=edits {
            let x = rounds.last().map_or(0, |previous| last_edit(previous, removed).1);
            let y = x - removed + (edits - removed);
            let equal = common(old.iter().skip(x), new.iter().skip(y));
            if (x + equal, y + equal) == (old.len(), new.len()) {
                return Some(trace(&rounds, removed, old.len()));
            }
            matches += equal;
            if matches > MATCHES_MAX {
                return None;
            }
            round.push(x + equal);
        }
        rounds.push(round);
    }
    None
}

/// The edit that best continues the previous round to `removed` removals, and the position after it.
fn last_edit(previous: &[usize], removed: usize) -> (Edit, usize) {
    let by_removal = removed.checked_sub(1).map(|fewer| previous[fewer] + 1);
    match previous.get(removed) {
        Some(&x) if by_removal.is_none_or(|other| other <= x) => (Edit::Add, x),
        _ => (Edit::Remove, previous[removed - 1] + 1),
    }
}

/// Follows the rounds back from the end of the script.
fn trace(rounds: &[Vec<usize>], mut removed: usize, mut x: usize) -> Vec<Edit> {
    let mut edits = Vec::new();
    for previous in rounds.iter().rev() {
        let (edit, after) = last_edit(previous, removed);
        edits.extend(repeat_n(Edit::Keep, x - after).chain([edit]));
        removed -= usize::from(edit == Edit::Remove);
        x = previous[removed];
    }
    edits.extend(repeat_n(Edit::Keep, x));
    edits.reverse();
    edits
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Checks that the script turns `old` into `new`, and returns the number of kept lines.
    fn kept(script: &Script, old: &[usize], new: &[usize]) -> usize {
        let side = |lines: &[usize], absent: Edit| -> Vec<usize> {
            let edits: Vec<_> = script.edits.iter().filter(|edit| **edit != absent).collect();
            assert_eq!(edits.len(), lines.len());
            lines
                .iter()
                .zip(edits)
                .filter(|(_, edit)| **edit == Edit::Keep)
                .map(|it| *it.0)
                .collect()
        };
        let kept = side(old, Edit::Add);
        assert_eq!(kept, side(new, Edit::Remove));
        kept.len()
    }

    fn longest_common_subsequence(old: &[usize], new: &[usize]) -> usize {
        let mut row = vec![0; new.len() + 1];
        for line in old {
            let above = row.clone();
            for (at, other) in new.iter().enumerate() {
                row[at + 1] =
                    (above[at] + usize::from(line == other)).max(above[at + 1]).max(row[at]);
            }
        }
        row[new.len()]
    }

    proptest! {
        #[test]
        fn the_script_is_correct_and_shortest(
            old in prop::collection::vec(0..4_usize, 0..25),
            new in prop::collection::vec(0..4_usize, 0..25),
        ) {
            let script = compare(&old, &new);
            prop_assert!(!script.is_coarse);
            prop_assert_eq!(kept(&script, &old, &new), longest_common_subsequence(&old, &new));
        }
    }

    #[test]
    fn too_many_changes_give_a_coarse_but_correct_script() {
        let old: Vec<_> = (0..=2 * EDITS_MAX).collect();
        let new: Vec<_> = old.iter().map(|line| line + line % 2 * 1_000_000).collect();
        let script = compare(&old, &new);
        assert!(script.is_coarse);
        assert_eq!(kept(&script, &old, &new), 2);
    }
}
