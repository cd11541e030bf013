//! A kill margin is sent to the guard, and kept in its lease file, as one number of milliseconds.

use quorate_model::guard::KillMargin;
use quorate_model::units::Millis;

use crate::stored::stored_through;

const DEADLINES_LIFTED: u64 = u64::MAX;

pub fn write_kill_margin(margin: &KillMargin) -> u64 {
    match margin {
        KillMargin::Within(time) => time.0,
        KillMargin::DeadlinesLifted => DEADLINES_LIFTED,
    }
}

pub fn read_kill_margin(number: u64) -> KillMargin {
    if number == DEADLINES_LIFTED { KillMargin::DeadlinesLifted } else { KillMargin::Within(Millis(number)) }
}

stored_through!(KillMargin, write_kill_margin, read_kill_margin);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stored::Stored;

    #[test]
    fn a_margin_is_sent_as_every_guard_reads_it() {
        for (margin, number) in
            [(KillMargin::Within(Millis(200)), 200), (KillMargin::DeadlinesLifted, u64::MAX)]
        {
            let bytes = postcard::to_vec(&Millis(number)).unwrap();
            assert_eq!(postcard::to_vec(&Stored(&margin)).unwrap(), bytes);
            assert_eq!(postcard::from_bytes::<Stored<KillMargin>>(&bytes).unwrap().0, margin);
        }
    }
}
