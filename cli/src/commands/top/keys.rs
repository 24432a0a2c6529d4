//! Single key presses, with the terminal's mode restored afterwards.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rustix::stdio::stdin;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetpgrp, tcsetattr,
};
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

const POLL: Duration = Duration::from_millis(50);

pub(super) struct Keys {
    before: Termios,
    /// A signal that ends the program once the mode is restored; zero for none.
    signal: Arc<AtomicUsize>,
}

fn is_foreground() -> bool {
    tcgetpgrp(stdin()).is_ok_and(|group| group == rustix::process::getpgrp())
}

impl Keys {
    /// None unless stdin is this job's terminal.
    pub(super) fn open() -> Option<Self> {
        let (before, signal) = (tcgetattr(stdin()).ok().filter(|_| is_foreground())?, Arc::default());
        for number in [SIGHUP, SIGINT, SIGQUIT, SIGTERM] {
            signal_hook::flag::register_usize(number, Arc::clone(&signal), number as usize).ok()?;
        }
        Some(Keys { before, signal })
    }

    /// Completes at `q` or a terminating signal.
    pub(super) async fn quit(&self) {
        let mut mode = self.before.clone();
        mode.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        // A read returns at once.
        (mode.special_codes[SpecialCodeIndex::VMIN], mode.special_codes[SpecialCodeIndex::VTIME]) = (0, 0);
        let mut typed = [0; 64];
        while self.signal.load(Ordering::Relaxed) == 0 {
            // Set each time: a shell resets the mode while the job is suspended.
            if is_foreground()
                && tcsetattr(stdin(), OptionalActions::Now, &mode).is_ok()
                && rustix::io::read(stdin(), &mut typed).is_ok_and(|count| typed[..count].contains(&b'q'))
            {
                return;
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        if is_foreground() {
            let _ = tcsetattr(stdin(), OptionalActions::Now, &self.before);
        }
        if let Ok(signal @ 1..) = i32::try_from(self.signal.load(Ordering::Relaxed)) {
            let _ = signal_hook::low_level::emulate_default_handler(signal);
        }
    }
}
