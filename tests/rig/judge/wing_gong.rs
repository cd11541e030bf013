//! Passes the history of one key to the linearizability checker of the crate `todc-utils`, which searches for an order
//! by the algorithm of Wing, Gong and Lowe. It shares neither authors nor method with the judge in `register`.

use std::collections::BTreeMap;

use todc_utils::linearizability::WGLChecker;
use todc_utils::linearizability::history::{Action, History};
use todc_utils::specifications::register::{RegisterOperation, RegisterSpecification};

use super::register::{Asked, Call, Outcome};

/// The checker's memory grows with the square of a history's length, so a history is cut after about this many calls.
const PIECE_CALLS: usize = 500;

/// A call that took effect between two times.
#[derive(Debug, Clone, Copy)]
struct RegisterCall {
    is_write: bool,
    /// The number of the value; 0 for a missing key.
    value: usize,
    began: u64,
    ended: u64,
}

/// True if the checker finds a legal order of the calls.
pub(super) fn finds_order(calls: &[&Call]) -> bool {
    let calls = list_effective_calls(calls);
    let mut piece = Vec::new();
    let mut busy_until = 0;
    for (at, call) in calls.iter().enumerate() {
        piece.push(*call);
        let is_alone =
            busy_until < call.began && calls.get(at + 1).is_some_and(|next| call.ended < next.began);
        busy_until = busy_until.max(call.ended);
        // After a call that overlaps no other, the register has that call's value in every legal order.
        if is_alone && piece.len() >= PIECE_CALLS {
            if !check_piece(&piece) {
                return false;
            }
            piece = vec![RegisterCall { is_write: true, ..*call }];
        }
    }
    piece.is_empty() || check_piece(&piece)
}

/// Returns the calls that took effect, because the checker does not support pending calls. A write of unknown outcome
/// ends with the first read of its value, or is omitted if nobody read it. Both rules only remove possible orders, so
/// neither can hide a violation.
fn list_effective_calls(calls: &[&Call]) -> Vec<RegisterCall> {
    let mut first_reads: BTreeMap<&String, u64> = BTreeMap::new();
    for call in calls {
        if let Asked::Get(Some(value)) = &call.asked {
            first_reads.entry(value).and_modify(|at| *at = call.ended.min(*at)).or_insert(call.ended);
        }
    }
    let mut numbers = BTreeMap::from([(None, 0)]);
    let mut effective = Vec::new();
    for call in calls {
        let (is_write, value, ended) = match &call.asked {
            Asked::Get(value) => (false, value.as_ref(), call.ended),
            Asked::Put(value, Outcome::Done) => (true, Some(value), call.ended),
            Asked::Put(value, Outcome::Unknown) if first_reads.contains_key(value) => {
                (true, Some(value), first_reads[value].max(call.began))
            }
            Asked::Put(_, Outcome::Unknown | Outcome::Refused) => continue,
        };
        let unused = numbers.len();
        let value = *numbers.entry(value).or_insert(unused);
        effective.push(RegisterCall { is_write, value, began: call.began, ended });
    }
    effective.sort_by_key(|call| call.began);
    effective
}

fn check_piece(calls: &[RegisterCall]) -> bool {
    let mut actions = Vec::new();
    for (process, call) in calls.iter().enumerate() {
        let operation = match call.is_write {
            true => RegisterOperation::Write(call.value),
            false => RegisterOperation::Read(Some(call.value)),
        };
        actions.push((call.began, process, Action::Call(operation)));
        actions.push((call.ended, process, Action::Response(operation)));
    }
    actions.sort_by_key(|(at, _, action)| (*at, matches!(action, Action::Response(_))));
    let actions = actions.into_iter().map(|(_, process, action)| (process, action)).collect();
    WGLChecker::<RegisterSpecification<usize>>::is_linearizable(History::from_actions(actions))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_read_is_found_on_both_sides_of_a_cut() {
        let cut = PIECE_CALLS as u64;
        for stale in [None, Some(cut - 1), Some(cut), Some(cut + 1)] {
            let call = |number: u64| {
                let asked = match number {
                    0 | 1 => Asked::Put(number.to_string(), Outcome::Done),
                    _ => Asked::Get(Some(if stale == Some(number) { "0" } else { "1" }.to_owned())),
                };
                Call { key: "k".to_owned(), asked, began: number * 2 + 1, ended: number * 2 + 2 }
            };
            let calls: Vec<Call> = (0..cut + 5).map(call).collect();
            assert_eq!(finds_order(&Vec::from_iter(&calls)), stale.is_none(), "{stale:?}");
        }
    }
}
