//! Records what a released core makes of its own commands: `released_log FOLDER` writes `released.log` there, and
//! in `services.txt` what it makes of `services.yaml`. Built and run by tests/parts/released-log.sh.

mod choose;
mod format;
mod introduced;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{env, fs};

use choose::{Candidate, choose};
use format::{Entry, Log, Outcome, Released};
use quorate_formats::spec::RunDigest;
use quorate_formats::stored::Stored;
use quorate_model::ids::Revision;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{SpecDefaults, parse_services};
use quorate_sim::{SimOptions, committed::committed};
use quorate_state::command::Proposal;
use quorate_state::{State, codec, drawn};
use serde_bytes::ByteBuf;
use xxhash_rust::xxh3::xxh3_64;

/// Worlds of the simulator and drawn logs: how many there are to choose from, and how many are taken.
const WORLDS: (u64, usize) = (10, 4);
const DRAWN: (u64, usize) = (20, 1);

fn main() {
    let folder = env::args().nth(1).expect("a folder is named");
    let folder = Path::new(&folder);
    // This comes first because it is the part that fails, and the worlds take minutes.
    let mut writer = writer::Writer::new();
    introduced::write(&mut writer);
    let yaml = fs::read_to_string(folder.join("services.yaml")).expect("there are services");
    fs::write(folder.join("services.txt"), services(&yaml)).expect("the list is written");

    let mut worlds = Vec::new();
    for seed in 1..=WORLDS.0 {
        let Some((log, state)) = committed(seed, &SimOptions::default()) else { continue };
        // A world that never ends its upgrade shows only what earlier releases did.
        if state.level < FeatureLevel::NEWEST {
            continue;
        }
        let mut again = State::empty();
        log.iter().for_each(|entry| drop(again.apply(Revision(again.revision.0 + 1), entry)));
        assert!(again == state, "the log of world {seed} does not lead to its State");
        worlds.push(Candidate::new(format!("world {seed}"), log));
    }
    let drawn = (0..DRAWN.0).map(|seed| Candidate::new(format!("drawn {seed}"), drawn(seed, 300)));
    let mut known = BTreeSet::new();
    let mut chosen = choose(worlds, WORLDS.1, &mut known);
    chosen.extend(choose(drawn.collect(), DRAWN.1, &mut known));
    chosen.push(Candidate::new("written".to_owned(), writer.log));

    let mut released = Released { proposals: Vec::new(), logs: Vec::new() };
    let mut places = BTreeMap::new();
    for one in &chosen {
        let log = record(&one.name, &one.log, &mut released.proposals, &mut places);
        println!("{}: {} entries, {} bytes of State", log.name, log.entries.len(), log.stored.len());
        released.logs.push(log);
    }
    let bytes = postcard::to_vec(&released).expect("it is plain data");
    println!("{} proposals, {} bytes in all", released.proposals.len(), bytes.len());
    fs::write(folder.join("released.log"), bytes).expect("the log is written");
}

/// Applies a log in its stored form, as a node does.
fn record(
    name: &str,
    log: &[Vec<Proposal>],
    proposals: &mut Vec<ByteBuf>,
    places: &mut BTreeMap<Vec<u8>, u32>,
) -> Log {
    let mut state = State::empty();
    let entries = log.iter().map(|entry| {
        let stored: Vec<Vec<u8>> = entry.iter().map(codec::encode_proposal).collect();
        let (answers, applied) = state.apply_encoded(Revision(state.revision.0 + 1), &stored);
        let outcome = Outcome::of(&state, &answers, &applied);
        let place = |bytes: Vec<u8>| {
            *places.entry(bytes).or_insert_with_key(|bytes| {
                proposals.push(ByteBuf::from(bytes.clone()));
                proposals.len() as u32 - 1
            })
        };
        Entry { proposals: stored.into_iter().map(place).collect(), outcome }
    });
    let entries = entries.collect();
    Log { name: name.to_owned(), entries, stored: ByteBuf::from(codec::encode_state(&state)) }
}

/// For each service its name, what it runs as, and a hash of the whole of it in its stored form.
fn services(yaml: &str) -> String {
    let specs = parse_services(yaml, &SpecDefaults::default()).unwrap_or_else(|why| panic!("{why}"));
    let lines = specs.iter().map(|spec| {
        let runs = spec.run_digest();
        let whole = xxh3_64(&codec::encode(&Stored(spec)));
        format!("{} {runs:016x} {whole:016x}\n", spec.name)
    });
    lines.collect()
}
