//! Lets a program prove which file it has loaded. A template prints `file_digest` where the program will repeat it in the
//! answer to its health check. A reload can fail silently: Caddy, for example, stops watching a file after one failed read.

use std::time::{Duration, Instant};

use xxhash_rust::xxh3::xxh3_64;

/// The value of `file_digest` while the file is rendered, since the digest depends on the result.
pub const DIGEST_PLACEHOLDER: &str = "quorate-digest-pending";
const DIGEST_PREFIX: &str = "quorate-digest-";
const DIGEST_DIGITS: usize = 16;
const LOAD_PATIENCE: Duration = Duration::from_secs(10);
const ASK_INTERVAL: Duration = Duration::from_secs(2);

pub fn fill_digest(rendered: &str) -> String {
    rendered.replace(DIGEST_PLACEHOLDER, &format!("{DIGEST_PREFIX}{:016x}", xxh3_64(rendered.as_bytes())))
}

/// Finds what `fill_digest` has written. A label that only looks like a digest does not match the file, and is passed over.
pub fn find_digest(file: &[u8]) -> Option<String> {
    let text = str::from_utf8(file).ok()?;
    let starts = text.match_indices(DIGEST_PREFIX).take(16);
    let mut words = starts.filter_map(|(at, _)| text.get(at..at + DIGEST_PREFIX.len() + DIGEST_DIGITS));
    words.find(|word| fill_digest(&text.replace(word, DIGEST_PLACEHOLDER)) == text).map(str::to_owned)
}

#[derive(Default)]
pub struct LoadProof {
    /// The names and digests of the files that the program has yet to confirm.
    awaited: Vec<(String, String)>,
    asked_at: Option<Instant>,
    /// The program's last answer, and since when it has been giving that outdated answer.
    outdated: Option<(Vec<String>, Instant)>,
}

impl LoadProof {
    pub fn expect(&mut self, files: Vec<(String, String)>) {
        self.awaited = files;
    }

    pub fn is_due(&self, now: Instant) -> bool {
        !self.awaited.is_empty() && self.asked_at.is_none_or(|at| now >= at + ASK_INTERVAL)
    }

    pub fn record_answer(&mut self, loaded: Option<Vec<String>>, now: Instant) {
        self.asked_at = Some(now);
        let Some(loaded) = loaded else { return };
        self.awaited.retain(|(_, digest)| !loaded.contains(digest));
        // During a rollout, a program that does reload may always be one file behind.
        let unchanged = self.outdated.take().filter(|(earlier, _)| *earlier == loaded);
        self.outdated = (!self.awaited.is_empty()).then(|| unchanged.unwrap_or((loaded, now)));
    }

    pub fn find_unloaded_file(&self) -> Option<&str> {
        let (_, since) = self.outdated.as_ref()?;
        let (name, _) = self.awaited.first()?;
        (self.asked_at? >= *since + LOAD_PATIENCE).then_some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_unloaded_once_the_program_keeps_naming_an_earlier_digest() {
        let forged = "quorate-digest-0123456789abcdef";
        assert_eq!(find_digest(forged.as_bytes()), None);
        let [first, second, newest] = [1, 2, 3].map(|port| {
            find_digest(fill_digest(&format!("{forged} {port} {DIGEST_PLACEHOLDER}")).as_bytes()).unwrap()
        });
        let mut proof = LoadProof::default();
        proof.expect(vec![("routes".to_owned(), newest.clone())]);
        let mut now = Instant::now();
        let verdicts = [&first, &second, &second, &newest].map(|digest| {
            now += LOAD_PATIENCE;
            proof.record_answer(Some(vec![digest.clone()]), now);
            proof.find_unloaded_file().is_some()
        });
        assert_eq!(verdicts, [false, false, true, false]);
    }
}
