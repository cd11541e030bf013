#!/bin/sh
# Cargo's RUSTC_WRAPPER for the test scripts. It sets two options that a profile cannot set for single targets. Cargo
# does not track them, so a target that plain `cargo` has already compiled is used as it is.
case " $* " in
  # These tests stay optimised, because they compute for minutes or have to keep Raft's heartbeats.
  *" --crate-name quorate_sim "* | *" --crate-name simulated "* | *" --crate-name raft "*) ;;
  # The unit tests of an optimised crate are a second copy of it, and optimising that copy triples its compile time.
  *" --test "*) exec "$@" -C opt-level=0 ;;
  # The tests start the program many thousand times. At a fixed address, it needs no relocation at each start.
  *" --crate-name quorate "*) exec "$@" -C relocation-model=static ;;
esac
exec "$@"
