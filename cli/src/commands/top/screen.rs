//! The thread that reads keys and draws.

use std::thread::JoinHandle;

use leasehold::BackendContext;
use tokio::sync::{oneshot, watch};

use super::detail::Detail;
use super::draw::{Setting, draw};
use super::known::Known;
use super::rows::RowId;
use super::terminal::Terminal;
use super::view::{Exiting, View};
use crate::output::exit::{Ending, Exit, Failure};
use crate::output::stdout::{print, terminal_size};

/// Dropping it waits until the terminal is restored, also in a panic.
pub(super) struct Screen {
    ended: oneshot::Receiver<Result<Ending, Failure>>,
    thread: Option<JoinHandle<()>>,
}

impl Screen {
    pub(super) fn open(
        setting: Setting,
        context: BackendContext,
        known: watch::Receiver<Known>,
        selected: watch::Sender<Option<RowId>>,
    ) -> Result<Self, Failure> {
        let failed = |e| Failure::new(Exit::Internal, format_args!("cannot open the screen: {e}"));
        let (terminal, (end, ended)) = (Terminal::open().map_err(failed)?, oneshot::channel());
        let work = move || {
            let ending = interact(terminal, &setting, &context, known, &selected, || end.is_closed());
            let _ = end.send(ending);
        };
        Ok(Screen { ended, thread: Some(std::thread::Builder::new().spawn(work).map_err(failed)?) })
    }

    pub(super) async fn closed(&mut self) -> Result<Ending, Failure> {
        (&mut self.ended).await.unwrap_or_else(|_| Err(Failure::new(Exit::Internal, "the screen has failed")))
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.ended.close();
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn interact(
    mut terminal: Terminal,
    setting: &Setting,
    context: &BackendContext,
    mut known: watch::Receiver<Known>,
    selected: &watch::Sender<Option<RowId>>,
    is_dropped: impl Fn() -> bool,
) -> Result<Ending, Failure> {
    let mut view = View::new(known.borrow_and_update().clone());
    while !is_dropped() {
        let id = view.selected().map(|row| row.id.clone());
        selected.send_if_modified(|known| std::mem::replace(known, id.clone()) != id);
        let lines = draw(&mut view, setting, terminal_size().unwrap_or((24, 80)), context.now());
        if !terminal.show(&lines)? {
            break;
        }
        let Some(typed) = terminal.typed() else { break };
        // Keys come before news, so that they act on what the user saw.
        match (typed.into_iter().find_map(|key| view.press(key)), view.selected()) {
            (Some(Exiting::WithDetail), Some(row)) => {
                drop(terminal);
                return print(Detail::of(row, &view.known, &setting.suggest).text());
            }
            (Some(_), _) => break,
            (None, _) => {}
        }
        if known.has_changed().unwrap_or(false) {
            let news = known.borrow_and_update().clone();
            view.update(news);
        }
    }
    Ok(Exit::Ok.into())
}
