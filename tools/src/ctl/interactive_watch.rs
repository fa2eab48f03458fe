//! `corestone ctl watch --interactive`, which reads `watch` and `progress` requests from standard input.

use std::ffi::OsString;
use std::io::{self, BufRead, Read};
use std::os::unix::ffi::OsStringExt;

use clap::{Args, Command, FromArgMatches};
use corestone_client::WatchMessage;
use futures_util::future::select_all;
use tokio::sync::mpsc;

use super::arguments::WatchArguments;
use super::parsing::matches_like_go;
use super::printer::Printer;
use super::quoted::words;
use super::store::Store;
use super::watch::{Watch, request_of};
use crate::common::failure::{EXIT_BAD_ARGUMENTS, EXIT_INTERRUPTED, EXIT_INVALID_INPUT, Failure};
use crate::common::terminal::say;

const LINE_BYTES_MAX: u64 = 4 << 20;

pub(super) async fn run(store: &Store, printer: &Printer<WatchMessage>) -> Result<(), Failure> {
    let (mut lines, mut watches) = (read_lines(), Vec::<Watch>::new());
    loop {
        let is_watching = !watches.is_empty();
        let next = async {
            let (message, slot, _) =
                select_all(watches.iter_mut().map(|it| Box::pin(it.next()))).await;
            (message, slot)
        };
        let outcome = tokio::select! {
            Some(line) = lines.recv() => execute(&line?, store, &mut watches, printer).await,
            (message, slot) = next, if is_watching => {
                // Moving the watch to the end keeps it from starving the others.
                let watch = watches.remove(slot);
                watch.show(message, printer).map(|()| watches.push(watch))
            }
        };
        // A watch that the server cancels has been reported, and the others go on.
        outcome
            .or_else(|failure| (failure.code == EXIT_INTERRUPTED).then_some(()).ok_or(failure))?;
    }
}

async fn execute(
    line: &str,
    store: &Store,
    watches: &mut Vec<Watch>,
    printer: &Printer<WatchMessage>,
) -> Result<(), Failure> {
    let words: Vec<_> = words(line)?.into_iter().map(OsString::from_vec).collect();
    let refuse = |why: &str| say(format!("Invalid command {} ({why})", line.escape_debug()));
    match words.first().and_then(|word| word.to_str()) {
        Some("progress") => watches.iter().for_each(Watch::request_progress),
        Some("watch") => {
            let syntax = WatchArguments::augment_args(Command::new("watch"));
            let arguments = matches_like_go(&syntax, &words)
                .and_then(|matches| WatchArguments::from_arg_matches(&matches))
                .map_err(|error| {
                    Failure::new(EXIT_BAD_ARGUMENTS, format!("{line:?}: {}", error.kind()))
                })?;
            match request_of(&arguments) {
                Ok(request) => watches
                    .push(Watch::start(store, request, arguments, printer.style.program).await?),
                Err(failure) => refuse(&failure.message),
            }
        }
        _ => refuse("expected watch or progress"),
    }
    Ok(())
}

/// Reads standard input on a thread of its own. As for etcdctl, its end is an error.
fn read_lines() -> mpsc::Receiver<Result<String, Failure>> {
    let (sender, receiver) = mpsc::channel(1);
    let read = || {
        let mut line = String::new();
        let why = match io::stdin().lock().take(LINE_BYTES_MAX).read_line(&mut line) {
            Ok(_) if line.pop() == Some('\n') => return Ok(line),
            Ok(size) if size as u64 == LINE_BYTES_MAX => "it is too long".to_owned(),
            Ok(_) => "EOF".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(Failure::new(EXIT_INVALID_INPUT, format!("error reading watch request line: {why}")))
    };
    std::thread::spawn(move || while sender.blocking_send(read()).is_ok() {});
    receiver
}
