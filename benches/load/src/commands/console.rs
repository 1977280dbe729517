//! Prints on a thread of its own while the clients run. A reader that stops, such as a pager, then
//! holds up neither the clients nor the healing.

use std::sync::mpsc::{self, SyncSender};
use std::thread::JoinHandle;

/// Further texts are dropped while the reader does not read.
const QUEUED_MAX: usize = 4096;

/// Dropping it waits until all is printed.
pub(crate) struct Console {
    /// `None` only during the drop.
    open: Option<(SyncSender<Text>, JoinHandle<()>)>,
}

enum Text {
    Line(String),
    OfCommand(String),
}

impl Console {
    /// Without `is_text`, standard output is kept for the JSON.
    pub(crate) fn open(is_text: bool) -> Self {
        let (queue, queued) = mpsc::sync_channel(QUEUED_MAX);
        let printer = std::thread::spawn(move || {
            for text in queued {
                match text {
                    Text::Line(line) if is_text => println!("{line}"),
                    Text::Line(line) => eprintln!("{line}"),
                    Text::OfCommand(output) => eprint!("{output}"),
                }
            }
        });
        Self {
            open: Some((queue, printer)),
        }
    }

    pub(crate) fn say(&self, line: String) {
        self.queue(Text::Line(line));
    }

    /// Passes on what one of the user's commands has printed.
    pub(crate) fn relay(&self, output: &[u8]) {
        let output = String::from_utf8_lossy(output).replace("\r\n", "\n");
        self.queue(Text::OfCommand(output.replace('\t', " ")));
    }

    fn queue(&self, text: Text) {
        if let Some((queue, _)) = &self.open {
            let _ = queue.try_send(text);
        }
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        if let Some((queue, printer)) = self.open.take() {
            drop(queue);
            // A printer that has panicked has said so.
            let _ = printer.join();
        }
    }
}
