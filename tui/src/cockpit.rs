//! Runs the cockpit on two threads of its own: one reads keys, and one draws. A stalled terminal blocks only these
//! threads. After a panic the terminal is restored, the panic is reported, and the process continues.

use std::cell::RefCell;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Once};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossterm::event::{self, Event, KeyEventKind, MouseButton, MouseEventKind};
use quorate_paint::background::{AnswerFilter, BACKGROUND_QUERY, TerminalInput, can_be_asked};
use quorate_paint::terminal::{Painter, TerminalSession, discard_typed_input};

use crate::app::App;
use crate::draw::paint_app;
use crate::feed::Feed;
use crate::msg::{CockpitRequest, Msg};
use crate::settings::CockpitSettings;
use crate::update::update;

/// The name by which the panic hook knows the drawing thread.
const THREAD_NAME: &str = "cockpit";
/// The minimum interval between repaints that are not caused by input.
const FRAME_INTERVAL: Duration = Duration::from_millis(34);
/// How often the key reader checks whether it should exit.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long the first paint waits for the terminal's background colour, so that a light terminal does not flash dark.
const BACKGROUND_WAIT: Duration = Duration::from_millis(10);

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CockpitExit {
    /// The operator left; the node keeps running.
    Left,
    /// The operator wants the node stopped.
    StopNode,
    /// The cockpit was stopped by its owner.
    Stopped,
    /// The cockpit panicked; the terminal was restored.
    Panicked(String),
    /// The terminal failed or went away.
    TerminalFailed(String),
}

#[derive(Debug)]
pub struct Cockpit {
    feed: Feed,
    thread: JoinHandle<CockpitExit>,
}

impl Cockpit {
    /// Takes over the terminal and starts the cockpit. The operator's requests are sent to `requests`; messages for the
    /// cockpit go through [`Cockpit::feed`].
    pub fn start(settings: CockpitSettings, requests: Sender<CockpitRequest>) -> io::Result<Cockpit> {
        let app = App::new(settings).map_err(io::Error::other)?;
        capture_panics();
        let feed = Feed::default();
        let thread_feed = feed.clone();
        let thread = std::thread::Builder::new().name(THREAD_NAME.into()).spawn(move || {
            let ended = catch_panics(|| run_on_terminal(app, &thread_feed, &requests));
            thread_feed.close();
            ended
        })?;
        Ok(Cockpit { feed, thread })
    }

    /// Returns a sender for messages to the cockpit.
    pub fn feed(&self) -> Feed {
        self.feed.clone()
    }

    /// Asks the cockpit to exit; [`Cockpit::join`] waits for the exit.
    pub fn stop(&self) {
        self.feed.close();
    }

    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits for the cockpit to exit. This blocks for as long as the terminal accepts no output, so a node that is
    /// shutting down should poll [`Cockpit::is_finished`] instead.
    pub fn join(self) -> CockpitExit {
        self.thread.join().unwrap_or_else(|_| CockpitExit::Panicked("the cockpit's thread".into()))
    }
}

thread_local! {
    static LAST_PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Installs a hook that saves a panic message of the drawing thread, because printing it would corrupt the screen.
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

fn run_on_terminal(mut app: App, feed: &Feed, requests: &Sender<CockpitRequest>) -> io::Result<CockpitExit> {
    let (columns, rows) = crossterm::terminal::size()?;
    let mut held = Some(HeldTerminal::take(feed)?);
    update(&mut app, Msg::Resize(columns, rows));
    if can_be_asked(&app.settings.terminal_env.term) {
        io::stdout().write_all(BACKGROUND_QUERY.as_bytes()).and_then(|()| io::stdout().flush())?;
        feed.wait_for_terminal(BACKGROUND_WAIT);
    }
    let painter = Painter::new(io::stdout(), columns, rows);
    let ended = catch_panics(|| run_loop(app, painter, &mut held, feed, requests));
    feed.close();
    drop(held);
    Ok(ended)
}

/// The terminal while the cockpit has it: in raw mode, with a thread that reads its keys.
struct HeldTerminal {
    session: Option<TerminalSession>,
    reader: Option<JoinHandle<()>>,
    is_released: Arc<AtomicBool>,
}

impl HeldTerminal {
    fn take(feed: &Feed) -> io::Result<Self> {
        let session = Some(TerminalSession::enter(&mut io::stdout())?);
        let is_released = Arc::<AtomicBool>::default();
        Ok(Self { session, reader: Some(spawn_key_reader(feed.clone(), is_released.clone())?), is_released })
    }
}

impl Drop for HeldTerminal {
    fn drop(&mut self) {
        self.is_released.store(true, Ordering::Relaxed);
        drop(self.session.take());
        // The reader checks the flag every `KEY_POLL_INTERVAL`, so this join returns promptly.
        drop(self.reader.take().map(JoinHandle::join));
    }
}

fn spawn_key_reader(feed: Feed, is_released: Arc<AtomicBool>) -> io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name("cockpit-keys".into()).spawn(move || {
        let mut filter = AnswerFilter::default();
        while !is_released.load(Ordering::Relaxed) {
            let messages =
                match event::poll(KEY_POLL_INTERVAL).and_then(|some| some.then(event::read).transpose()) {
                    Ok(Some(Event::Key(key))) if key.kind != KeyEventKind::Release => {
                        to_messages(filter.filter_key(key))
                    }
                    Ok(Some(Event::Paste(text))) => vec![Msg::Paste(text)],
                    Ok(Some(Event::Resize(columns, rows))) => vec![Msg::Resize(columns, rows)],
                    Ok(Some(Event::Mouse(mouse))) => match mouse.kind {
                        MouseEventKind::Down(MouseButton::Left) => vec![Msg::Click(mouse.column, mouse.row)],
                        MouseEventKind::ScrollUp => vec![Msg::Wheel { is_up: true }],
                        MouseEventKind::ScrollDown => vec![Msg::Wheel { is_up: false }],
                        _ => continue,
                    },
                    Ok(_) => to_messages(filter.release_keys()),
                    Err(error) => return feed.close_with_error(error.to_string()),
                };
            for message in messages {
                feed.send(message);
            }
        }
    })
}

fn to_messages(inputs: Vec<TerminalInput>) -> Vec<Msg> {
    let to_message = |input| match input {
        TerminalInput::Key(key) => Msg::Key(key),
        TerminalInput::Background { is_light } => Msg::Background { is_light },
    };
    inputs.into_iter().map(to_message).collect()
}

/// Receives messages, updates the app and paints, until the cockpit exits.
fn run_loop<W: Write>(
    mut app: App,
    mut painter: Painter<W>,
    held: &mut Option<HeldTerminal>,
    feed: &Feed,
    requests: &Sender<CockpitRequest>,
) -> io::Result<CockpitExit> {
    let begun = Instant::now();
    let mut background = begun;
    let mut deadline = Some(begun);
    let mut is_lent = false;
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
            if is_lent && matches!(message, Msg::Key(_) | Msg::Paste(_) | Msg::Click(..) | Msg::Wheel { .. })
            {
                continue;
            }
            if matches!(message, Msg::TerminalReturned(_)) && std::mem::take(&mut is_lent) {
                discard_typed_input()?;
                *held = Some(take_terminal_again(&mut app, &mut painter, feed)?);
            }
            for request in update(&mut app, message) {
                if request == CockpitRequest::Suspend
                    && !is_lent
                    && let Some(suspend_process) = app.settings.suspend_process
                {
                    *held = None;
                    suspend_process();
                    *held = Some(take_terminal_again(&mut app, &mut painter, feed)?);
                }
                if matches!(request, CockpitRequest::LendTerminal(_)) {
                    if std::mem::replace(&mut is_lent, true) {
                        continue;
                    }
                    *held = None;
                }
                if let Some(ended) = pass_on(request, &app, &mut painter, requests)? {
                    return Ok(ended);
                }
            }
        }
        if !is_lent && paint_app(&mut painter, &app)? {
            background = Instant::now() + FRAME_INTERVAL;
        }
        if app.take_queries().into_iter().any(|query| requests.send(query).is_err()) {
            return Ok(CockpitExit::Stopped);
        }
        deadline = app.next_tick_in_ms().map(|ms| Instant::now() + Duration::from_millis(ms.max(1)));
    }
}

/// Takes the terminal after another program has used it, and possibly resized it.
fn take_terminal_again<W: Write>(
    app: &mut App,
    painter: &mut Painter<W>,
    feed: &Feed,
) -> io::Result<HeldTerminal> {
    let held = HeldTerminal::take(feed)?;
    let (columns, rows) = crossterm::terminal::size()?;
    painter.start_again(columns, rows);
    update(app, Msg::Resize(columns, rows));
    Ok(held)
}

/// Performs the terminal's part of a request, and forwards the request. Returns the exit reason if the cockpit ends.
fn pass_on<W: Write>(
    request: CockpitRequest,
    app: &App,
    painter: &mut Painter<W>,
    requests: &Sender<CockpitRequest>,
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
    // If the receiver is gone, the cockpit has no reason to continue.
    let is_delivered = [request].into_iter().chain(last).all(|request| requests.send(request).is_ok());
    Ok(ended.or((!is_delivered).then_some(CockpitExit::Stopped)))
}

fn elapsed_ms(begun: Instant) -> u64 {
    u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
    use quorate_paint::theme::ThemeError;

    use super::*;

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

    fn app() -> Result<App, ThemeError> {
        App::new(CockpitSettings::default())
    }

    fn press(feed: &Feed, c: char) {
        feed.send(Msg::Key(KeyEvent::new(KeyCode::Char(c), KeyModifiers::NONE)));
    }

    #[test]
    fn leaving_ends_the_loop_and_says_so() -> Result<(), ThemeError> {
        let feed = Feed::default();
        let (outs, wanted) = mpsc::channel();
        press(&feed, 'q');
        let ended = run_loop(app()?, Painter::new(Vec::new(), 80, 24), &mut None, &feed, &outs);
        assert_eq!(ended.ok(), Some(CockpitExit::Left));
        assert_eq!(wanted.try_recv().ok(), Some(CockpitRequest::Leave));
        Ok(())
    }

    #[test]
    fn a_panic_while_drawing_is_reported_and_the_process_lives() -> Result<(), ThemeError> {
        capture_panics();
        let app = app()?;
        let thread = std::thread::Builder::new().name(THREAD_NAME.into()).spawn(move || {
            let (outs, _wanted) = mpsc::channel();
            catch_panics(|| run_loop(app, Painter::new(Breaking, 80, 24), &mut None, &Feed::default(), &outs))
        });
        let ended = thread.ok().and_then(|thread| thread.join().ok());
        assert!(matches!(ended, Some(CockpitExit::Panicked(text)) if text.contains("a panel broke")));
        Ok(())
    }
}
