//! The demo beside 16 busy processes. That starves other tests, so only `tests/long.sh busy` runs it.

use std::process::{Child, Command};
use std::time::{Duration, Instant};

use super::screen::Screen;

const PATIENCE: Duration = Duration::from_secs(180);
/// What the tour shows, and the keys that follow.
const TOUR: [(&str, &str); 9] = [
    ("1/4 Press", "Kc"),
    ("cut node", "y"),
    ("3/4 Press", "Kr"),
    ("revive node", "y"),
    ("to read what happened", "i"),
    ("incident that you made", "\r"),
    ("step through time", "z"),
    ("Any one node may die", "q"),
    ("end the demo", "y"),
];

struct BusyProcess(Child);

impl BusyProcess {
    /// Each has its own session, because Linux may share the processors by session. It ends when this test does.
    fn start() -> Self {
        let spin = "while [ -d /proc/$PPID ]; do :; done";
        Self(Command::new("setsid").args(["sh", "-c", spin]).spawn().unwrap())
    }
}

impl Drop for BusyProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "long: tests/long.sh busy"]
fn wording_the_demo_stays_healthy_and_finishes_its_tour() {
    let seconds = std::env::var("QUORATE_SECONDS").map_or(300, |text| text.parse().unwrap());
    let _busy: [BusyProcess; 16] = std::array::from_fn(|_| BusyProcess::start());
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().canonicalize().unwrap().join("demo");
    // Like an ordinary user's demo, root's must not raise its priority here.
    let is_root = rustix::process::geteuid().is_root();
    let wrapper: &[&str] = if is_root { &["setpriv", "--bounding-set=-sys_nice"] } else { &["env"] };
    let mut screen = Screen::through(wrapper, &["demo", "--dir", dir.to_str().unwrap()], home.path());
    screen.until("the demo is healthy", PATIENCE, |text| {
        text.contains("Any one node may die") && text.contains("1/4 Press")
    });
    screen.press("R");
    screen.until("the second release has replaced the first", PATIENCE, |text| {
        text.lines().any(|line| line.split_whitespace().take(2).eq(["1", "done"]))
    });
    screen.press("1");
    screen.shows("Any one node may die");
    let began = Instant::now();
    while began.elapsed().as_secs() < seconds {
        let text = screen.text();
        let is_healthy = text.lines().take(3).flat_map(str::split_whitespace).any(|word| word == "HEALTHY");
        assert!(is_healthy, "after {:?}:\n{text}", began.elapsed());
        std::thread::sleep(Duration::from_millis(200));
    }
    for (shown, keys) in TOUR {
        screen.until(shown, PATIENCE, |text| text.contains(shown));
        println!("{:.0?}: {shown}", began.elapsed());
        if keys == "y" { screen.confirm() } else { screen.press(keys) }
    }
    assert_eq!(screen.ended(PATIENCE), 0);
}
