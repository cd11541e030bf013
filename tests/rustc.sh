#!/bin/sh
# Cargo's RUSTC_WRAPPER for the test scripts. It sets the options that a profile cannot set for single targets. Cargo
# does not track them, so a target that plain `cargo` has already compiled is used as it is.

# Huge pages make the compiler faster on a virtual machine. Only the compiler's allocator is to read this.
export MALLOC_CONF="${MALLOC_CONF-thp:always,metadata_thp:always}"
case " $* " in
  # These tests stay optimised, because they compute for minutes or have to keep Raft's heartbeats.
  *" --crate-name quorate_sim "* | *" --crate-name simulated "* | *" --crate-name raft "*) ;;
  # The unit tests of an optimised crate are a second copy of it, and optimising that copy triples its compile time.
  *" --test "*) exec "$@" -C opt-level=0 ;;
  # The tests start the program many thousand times. At a fixed address, it needs no relocation at each start.
  *" --crate-name quorate "*) exec "$@" -C relocation-model=static ;;
  *" overflow-checks="*) ;;
  # Only build scripts and macros use the copies without overflow checks, for a moment. They need not be optimised.
  *" --crate-name regex_automata "*/lanes/* | *" --crate-name aho_corasick "*/lanes/*) exec "$@" -C opt-level=0 ;;
esac
exec "$@"
