//! The alternate screen and single key presses, which are undone at every exit and while the job is suspended.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crossterm::event::{self, KeyCode, KeyEvent, KeyModifiers};
use crossterm::terminal::{
    DisableLineWrap, EnableLineWrap, EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode,
    enable_raw_mode, is_raw_mode_enabled,
};
use crossterm::{cursor, queue};
use rustix::process::{Signal, getpgrp, kill_current_process_group};
use rustix::stdio::stdin;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcgetpgrp, tcsetattr};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGTSTP};
use signal_hook::low_level::emulate_default_handler;

use crate::output::exit::Failure;
use crate::output::stdout::write;

/// The longest wait for a key.
const WAIT: Duration = Duration::from_millis(100);
/// The wait for a further key. With zero, crossterm would not even return those that it has read.
const WAIT_FOR_MORE: Duration = Duration::from_millis(1);
/// The screen is drawn after this many keys at the latest.
const KEYS_MAX: usize = 256;

pub(super) struct Terminal {
    /// What the alternate screen shows; none while it is left.
    shown: Option<String>,
    /// A signal that ends the program once the terminal is restored; zero for none.
    signal: Arc<AtomicUsize>,
    is_stop_due: Arc<AtomicBool>,
}

fn is_foreground() -> bool {
    tcgetpgrp(stdin()).is_ok_and(|group| group == getpgrp())
}

impl Terminal {
    pub(super) fn open() -> io::Result<Self> {
        let (signal, is_stop_due) = (Arc::default(), Arc::default());
        for number in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
            signal_hook::flag::register_usize(number, Arc::clone(&signal), number as usize)?;
        }
        signal_hook::flag::register(SIGTSTP, Arc::clone(&is_stop_due))?;
        Ok(Terminal { shown: None, signal, is_stop_due })
    }

    /// Draws over what stood there, so that nothing flickers. Whether anybody still looks.
    pub(super) fn show(&mut self, lines: &[String]) -> Result<bool, Failure> {
        // Each line is cleared first, because after a full one the cursor stands on its last letter.
        let frame = format!("\x1b[H\x1b[K{}", lines.join("\r\n\x1b[K"));
        if self.shown.as_ref() == Some(&frame) {
            return Ok(true);
        }
        let mut bytes = Vec::new();
        if self.shown.is_none() {
            // A line that the terminal finds too wide must not move the others.
            let _ = queue!(bytes, EnterAlternateScreen, cursor::Hide, DisableLineWrap);
        }
        bytes.extend(format!("{}\x1b[m", self.shown.insert(frame)).bytes());
        write(bytes)
    }

    /// Waits briefly for keys, and suspends the job if that is due. None after a signal that ends the program.
    pub(super) fn typed(&mut self) -> Option<Vec<KeyCode>> {
        let typed = is_foreground().then(read_keys).and_then(Result::ok).unwrap_or_else(|| {
            std::thread::sleep(WAIT);
            Vec::new()
        });
        if self.is_stop_due.swap(false, Ordering::Relaxed) {
            self.restore();
            let _ = emulate_default_handler(SIGTSTP);
        }
        (self.signal.load(Ordering::Relaxed) == 0).then_some(typed)
    }

    fn restore(&mut self) {
        if is_foreground() {
            let _ = disable_raw_mode();
        }
        if self.shown.take().is_some() {
            let mut bytes = b"\x1b[m".to_vec();
            let _ = queue!(bytes, EnableLineWrap, cursor::Show, LeaveAlternateScreen);
            let _ = write(bytes);
        }
    }
}

fn enter_raw_mode() -> io::Result<()> {
    // After SIGSTOP, a shell resets the mode without crossterm's knowledge.
    if is_raw_mode_enabled()? && !tcgetattr(stdin())?.local_modes.contains(LocalModes::ICANON) {
        return Ok(());
    }
    disable_raw_mode()?;
    enable_raw_mode()?;
    // Otherwise crossterm's read would block in an incomplete escape sequence, and the screen would freeze.
    let mut mode = tcgetattr(stdin())?;
    mode.special_codes[SpecialCodeIndex::VMIN] = 0;
    Ok(tcsetattr(stdin(), OptionalActions::Now, &mode)?)
}

fn read_keys() -> io::Result<Vec<KeyCode>> {
    enter_raw_mode()?;
    let mut keys = Vec::new();
    while keys.len() < KEYS_MAX && event::poll(if keys.is_empty() { WAIT } else { WAIT_FOR_MORE })? {
        let Some(KeyEvent { code, modifiers, .. }) = event::read()?.as_key_press_event() else { break };
        // A key that closely follows Escape arrives as one with Alt.
        keys.extend(modifiers.contains(KeyModifiers::ALT).then_some(KeyCode::Esc));
        // In raw mode, the terminal sends no signals itself. Ctrl-\ has the same byte as Ctrl-4.
        match (code, modifiers.contains(KeyModifiers::CONTROL)) {
            (code, false) => keys.push(code),
            (KeyCode::Char('j'), true) => keys.push(KeyCode::Enter),
            (KeyCode::Char('h'), true) => keys.push(KeyCode::Backspace),
            (KeyCode::Char('c'), true) => kill_current_process_group(Signal::INT)?,
            (KeyCode::Char('4'), true) => kill_current_process_group(Signal::QUIT)?,
            (KeyCode::Char('z'), true) => kill_current_process_group(Signal::TSTP)?,
            _ => {}
        }
    }
    Ok(keys)
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.restore();
        if let Ok(signal @ 1..) = i32::try_from(self.signal.load(Ordering::Relaxed)) {
            let _ = emulate_default_handler(signal);
        }
    }
}
