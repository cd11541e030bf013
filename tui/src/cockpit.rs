//! Runs the cockpit on threads of its own: one reads keys, one draws. A stalled terminal stalls only
//! them; a panic gives the terminal back and is reported; the process lives on.

use std::cell::RefCell;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;
use std::sync::mpsc::Sender;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossterm::event::{self, Event, KeyEventKind, MouseButton, MouseEventKind};

use crate::app::{App, CockpitSettings};
use crate::background::{AnswerFilter, BACKGROUND_QUERY, can_be_asked};
use crate::feed::Feed;
use crate::msg::{CockpitRequest, Msg};
use crate::terminal::{Painter, TerminalSession};
use crate::update::update;

/// The name by which the panic hook knows the drawing thread.
const THREAD_NAME: &str = "cockpit";
/// Background changes are painted at most this often.
const FRAME_INTERVAL: Duration = Duration::from_millis(34);
/// How soon the key reader sees that it is to end.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The first paint waits so long for the terminal to name its background, so that a light one does not flash dark.
const BACKGROUND_WAIT: Duration = Duration::from_millis(10);

/// How the cockpit ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CockpitExit {
    /// The operator left; the node runs on.
    Left,
    /// The operator wants the node stopped.
    StopNode,
    /// It was told to stop.
    Stopped,
    /// A part of it panicked; the terminal was given back.
    Panicked(String),
    /// The terminal failed or went away.
    TerminalFailed(String),
}

/// A running cockpit.
#[derive(Debug)]
pub struct Cockpit {
    feed: Feed,
    thread: JoinHandle<CockpitExit>,
}

impl Cockpit {
    /// Takes the terminal and starts. What the operator wants comes out at `outs`; what happens goes in
    /// by [`Cockpit::feed`].
    pub fn start(settings: CockpitSettings, outs: Sender<CockpitRequest>) -> io::Result<Cockpit> {
        let app = App::new(settings).map_err(io::Error::other)?;
        capture_panics();
        let feed = Feed::default();
        let thread_feed = feed.clone();
        let thread = std::thread::Builder::new().name(THREAD_NAME.into()).spawn(move || {
            let ended = catch_panics(|| run_on_terminal(app, &thread_feed, &outs));
            thread_feed.close();
            ended
        })?;
        Ok(Cockpit { feed, thread })
    }

    /// The way in.
    pub fn feed(&self) -> Feed {
        self.feed.clone()
    }

    /// Asks it to end; [`Cockpit::join`] tells when it has.
    pub fn stop(&self) {
        self.feed.close();
    }

    /// Has it ended?
    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits for its end. A terminal that takes no bytes holds that up for as long: a node that stops has
    /// no reason to wait for it, see [`Cockpit::is_finished`].
    pub fn join(self) -> CockpitExit {
        self.thread.join().unwrap_or_else(|_| CockpitExit::Panicked("the cockpit's thread".into()))
    }
}

thread_local! {
    static LAST_PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// A panic of the drawing thread is kept for the report: printed, it would go over the screen.
fn capture_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if std::thread::current().name() == Some(THREAD_NAME) {
                LAST_PANIC.with_borrow_mut(|text| *text = info.to_string());
            } else {
                before(info);
            }
        }));
    });
}

fn catch_panics(run: impl FnOnce() -> io::Result<CockpitExit>) -> CockpitExit {
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(Ok(ended)) => ended,
        Ok(Err(error)) => CockpitExit::TerminalFailed(error.to_string()),
        Err(_) => CockpitExit::Panicked(LAST_PANIC.with_borrow(Clone::clone)),
    }
}

fn run_on_terminal(mut app: App, feed: &Feed, outs: &Sender<CockpitRequest>) -> io::Result<CockpitExit> {
    let (columns, rows) = crossterm::terminal::size()?;
    let session = TerminalSession::enter(&mut io::stdout())?;
    let keys = spawn_key_reader(feed.clone())?;
    update(&mut app, Msg::Resize(columns, rows));
    if can_be_asked(&app.settings.terminal_env.term) {
        io::stdout().write_all(BACKGROUND_QUERY.as_bytes()).and_then(|()| io::stdout().flush())?;
        feed.wait_for_terminal(BACKGROUND_WAIT);
    }
    let painter = Painter::new(io::stdout(), columns, rows);
    let ended = catch_panics(|| run_loop(app, painter, feed, outs));
    drop(session);
    feed.close();
    // The thread looks up every `KEY_POLL_INTERVAL`, so this ends.
    let _ = keys.join();
    Ok(ended)
}

fn spawn_key_reader(feed: Feed) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("cockpit-keys".into()).spawn(move || {
        let mut filter = AnswerFilter::default();
        while !feed.is_closed() {
            let messages =
                match event::poll(KEY_POLL_INTERVAL).and_then(|some| some.then(event::read).transpose()) {
                    Ok(Some(Event::Key(key))) if key.kind != KeyEventKind::Release => filter.filter_key(key),
                    Ok(Some(Event::Paste(text))) => vec![Msg::Paste(text)],
                    Ok(Some(Event::Resize(columns, rows))) => vec![Msg::Resize(columns, rows)],
                    Ok(Some(Event::Mouse(mouse))) => match mouse.kind {
                        MouseEventKind::Down(MouseButton::Left) => vec![Msg::Click(mouse.column, mouse.row)],
                        MouseEventKind::ScrollUp => vec![Msg::Wheel { is_up: true }],
                        MouseEventKind::ScrollDown => vec![Msg::Wheel { is_up: false }],
                        _ => continue,
                    },
                    Ok(_) => filter.release_keys(),
                    Err(error) => return feed.close_with_error(error.to_string()),
                };
            for message in messages {
                feed.send(message);
            }
        }
    })
}

/// Takes messages, changes the app, paints; until somebody wants to end it.
fn run_loop<W: Write>(
    mut app: App,
    mut painter: Painter<W>,
    feed: &Feed,
    outs: &Sender<CockpitRequest>,
) -> io::Result<CockpitExit> {
    let begun = Instant::now();
    let (mut background, mut deadline) = (begun, Some(begun));
    loop {
        let messages = feed.take_messages(background, deadline);
        if feed.is_closed() {
            return Ok(feed.terminal_error().map_or(CockpitExit::Stopped, CockpitExit::TerminalFailed));
        }
        app.set_now(elapsed_ms(begun));
        for message in messages.into_iter().chain([Msg::Tick]) {
            if let Msg::Resize(columns, rows) = message {
                painter.resize(columns, rows);
            }
            for request in update(&mut app, message) {
                if let Some(ended) = pass_on(request, &app, &mut painter, outs)? {
                    return Ok(ended);
                }
            }
        }
        if painter.paint_app(&app)? {
            background = Instant::now() + FRAME_INTERVAL;
        }
        if app.take_queries().into_iter().any(|query| outs.send(query).is_err()) {
            return Ok(CockpitExit::Stopped);
        }
        deadline = app.next_tick_in_ms().map(|ms| Instant::now() + Duration::from_millis(ms.max(1)));
    }
}

/// Does what of a request concerns the terminal, and hands it on. Says whether the cockpit ends with it.
fn pass_on<W: Write>(
    request: CockpitRequest,
    app: &App,
    painter: &mut Painter<W>,
    outs: &Sender<CockpitRequest>,
) -> io::Result<Option<CockpitExit>> {
    let mut ended = None;
    match &request {
        CockpitRequest::Copy(text) => painter.copy_to_clipboard(text)?,
        CockpitRequest::Repaint => painter.resize(app.size.0, app.size.1),
        CockpitRequest::Leave => ended = Some(CockpitExit::Left),
        CockpitRequest::StopNode => ended = Some(CockpitExit::StopNode),
        _ => {}
    }
    let last = ended.as_ref().map(|_| CockpitRequest::Remember(app.current_memory()));
    // Whoever listened is gone: so is the reason to go on.
    let is_heard = [request].into_iter().chain(last).all(|request| outs.send(request).is_ok());
    Ok(ended.or((!is_heard).then_some(CockpitExit::Stopped)))
}

fn elapsed_ms(begun: Instant) -> u64 {
    u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
    use std::sync::mpsc;

    /// A terminal that breaks, as a panel's bug would.
    struct Breaking;

    impl Write for Breaking {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            panic!("a panel broke");
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn app() -> Result<App, crate::ThemeError> {
        App::new(CockpitSettings::default())
    }

    fn press(feed: &Feed, c: char) {
        feed.send(Msg::Key(KeyEvent::new(KeyCode::Char(c), KeyModifiers::NONE)));
    }

    #[test]
    fn leaving_ends_the_loop_and_says_so() -> Result<(), crate::ThemeError> {
        let (feed, (outs, wanted)) = (Feed::default(), mpsc::channel());
        press(&feed, 'q');
        let ended = run_loop(app()?, Painter::new(Vec::new(), 80, 24), &feed, &outs);
        assert_eq!(ended.ok(), Some(CockpitExit::Left));
        assert_eq!(wanted.try_recv().ok(), Some(CockpitRequest::Leave));
        Ok(())
    }

    #[test]
    fn a_panic_while_drawing_is_reported_and_the_process_lives() -> Result<(), crate::ThemeError> {
        capture_panics();
        let app = app()?;
        let thread = std::thread::Builder::new().name(THREAD_NAME.into()).spawn(move || {
            let (outs, _wanted) = mpsc::channel();
            catch_panics(|| run_loop(app, Painter::new(Breaking, 80, 24), &Feed::default(), &outs))
        });
        let ended = thread.ok().and_then(|thread| thread.join().ok());
        assert!(matches!(ended, Some(CockpitExit::Panicked(text)) if text.contains("a panel broke")));
        Ok(())
    }
}
